/* Formatting of keys and values. */

import assert from "node:assert/strict";
import test from "node:test";
import {
  diffLines,
  encode,
  formatLines,
  markChanges,
  preview,
  availableFormats,
} from "../../../gateways/web/page/keys/values.js";

const bytes = (text) => new TextEncoder().encode(text);

test("a value is shown as JSON, text or bytes, in that order of preference", () => {
  assert.equal(availableFormats(bytes('{"a": 1}'))[0], "json");
  assert.equal(availableFormats(bytes('{"a": 1'))[0], "text");
  assert.equal(availableFormats(Uint8Array.of(0x89, 0x50))[0], "bytes");
  assert.deepEqual(formatLines(bytes("AB\n"), "bytes"), [`000000  41 42 0a${" ".repeat(39)}  AB·`]);
});

test("a preview may be truncated inside a multi-byte character", () => {
  assert.equal(preview(bytes("größe").subarray(0, 3), 7), "gr…");
});

test("only the lines that differ are marked", () => {
  const marked = diffLines(["{", "a", "b", "}"], ["{", "b", "c", "}"]).map((line) => line.join(""));
  assert.deepEqual(marked, ["{", "−a", "b", "+c", "}"]);
});

test("JSON is indented without changing a token", () => {
  const text = String.raw` {"2":[12345678901234567890,1.0, 1e400,-0],"1":{ },
    "a":"\u00e9\/ \" [,: \\","a":[ [
    ],{"b" : null}]}`;
  assert.equal(
    formatLines(bytes(text), "json").join("\n"),
    String.raw`{
  "2": [
    12345678901234567890,
    1.0,
    1e400,
    -0
  ],
  "1": {},
  "a": "\u00e9\/ \" [,: \\",
  "a": [
    [],
    {
      "b": null
    }
  ]
}`,
  );
});

test("deeply nested JSON stays small enough to show", () => {
  const lines = formatLines(bytes("[".repeat(5000) + "]".repeat(5000)), "json");
  assert.ok(lines.join("").length < 1_000_000);
});

test("text that is cut inside a character is still text, but invalid UTF-8 is not", () => {
  const cut = bytes("a😀").subarray(0, 4);
  assert.deepEqual(availableFormats(cut, 5), ["text", "bytes"]);
  assert.deepEqual(formatLines(cut, "text", 5), ["a"]);
  assert.deepEqual(availableFormats(cut), ["bytes"]);
  assert.equal(preview(Uint8Array.of(0x61, 0xff), 3), "61 ff");
});

test("the start of a value is not taken for JSON", () => {
  assert.deepEqual(availableFormats(bytes("{}"), 3), ["text", "bytes"]);
});

test("keys that differ only in invisible characters look different", () => {
  const previews = {
    "a b": "a b",
    "a  b": "a␣␣b",
    " a b ": "␣a b␣",
    "a\tb\r\n": "a⇥b⟨U+000D⟩↵",
    "a\u00a0b\u200b": "a⟨U+00A0⟩b⟨U+200B⟩",
    "\ufeffa b": "⟨U+FEFF⟩a b",
    "a␣": "a⟨U+2423⟩",
  };
  for (const [key, shown] of Object.entries(previews)) assert.equal(preview(bytes(key)), shown);
});

/** Compare two texts, of which the server sends at most `limit` bytes. Returns the caption and the
    marked lines. */
function changes(before, after, format, limit) {
  const item = (text, mod_revision) => {
    const value = bytes(text);
    return { value: encode(value.subarray(0, limit)), size: value.length, mod_revision };
  };
  const { caption, lines } = markChanges(item(after, 8), item(before, 7), format);
  return [caption, ...lines.filter(([sign]) => sign).map((line) => line.join(""))];
}

test("values that are cut or have too many lines are not compared, and the caption says so", () => {
  const refusal = ["too large to compare with revision 7"];
  assert.deepEqual(changes("a\nbb\nc", "a\nc", "text", 3), refusal);
  assert.deepEqual(changes("a\nb", "a\nbb", "text", 3), refusal);
  assert.deepEqual(changes("a\n".repeat(3000), "b\n".repeat(3000), "text"), refusal);
});

test("a diff without marks says why it has none", () => {
  assert.deepEqual(changes("[1]", "[1]", "json"), ["unchanged since revision 7"]);
  assert.deepEqual(changes("[1]", "[ 1 ]", "json"), ["only whitespace changed since revision 7"]);
  assert.match(changes("one", "[1]", "json").join(), /^not compared with revision 7/);
});

test("an empty value has no lines to add or remove", () => {
  assert.deepEqual(changes("", "a", "text"), ["changes since revision 7", "+a"]);
  assert.deepEqual(changes("a", "", "text"), ["changes since revision 7", "−a"]);
});
