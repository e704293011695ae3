/* Formats keys and values for display as JSON, text or a hex dump. */

import { count } from "../model/format.js";

const CONTROL = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\u007f]/;
/* What a reader could not see or count: control and format characters, and all spaces but a single
   one between other characters. The marks match too, so that a literal one looks different. */
const INVISIBLE = /^ +| +$| {2,}|(?! )[\p{Cc}\p{Z}\p{Default_Ignorable_Code_Point}␣⇥↵⟨]/gu;
const MARKS = { " ": "␣", "\t": "⇥", "\n": "↵" };
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s[\]{},:]+/g;
const INDENTS_MAX = 40; // or the size of deeply nested JSON would grow quadratically
const DIFF_LINES_MAX = 2000; // the diff is quadratic, so skip it for larger values

export const decode = (base64) => Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
export const encode = (bytes) =>
  btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/** Decode bytes as printable UTF-8 text, or return null. If they are only the first of `size`
    bytes, they may end inside a character, which is left out. */
export function decodeText(bytes, size = bytes.length) {
  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }); // keeps the BOM
  try {
    const text = decoder.decode(bytes, { stream: size > bytes.length });
    return CONTROL.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** A one-line preview of a key or of the first bytes of a value. Binary data is shown in hex. */
export function preview(bytes, size = bytes.length) {
  if (!size) return "(empty)";
  const text = decodeText(bytes, size);
  if (text === null) return hex(bytes.subarray(0, 16)) + (size > 16 ? " …" : "");
  return markInvisible(size > bytes.length ? `${text}…` : text);
}

/** Replace what cannot be seen with ␣, ⇥, ↵ or a code point, such as ⟨U+00A0⟩. */
export function markInvisible(text) {
  const codePoint = (char) => char.codePointAt(0).toString(16).toUpperCase().padStart(4, "0");
  const mark = (char) => MARKS[char] ?? `⟨U+${codePoint(char)}⟩`;
  return text.replace(INVISIBLE, (chars) => Array.from(chars, mark).join(""));
}

/** The formats in which the first bytes of a value can be shown, best first: json, text, bytes. */
export function availableFormats(bytes, size = bytes.length) {
  const text = decodeText(bytes, size);
  if (text === null) return ["bytes"];
  return size === bytes.length && isObject(text) ? ["json", "text", "bytes"] : ["text", "bytes"];
}

/** Render the first bytes of a value in a format, as an array of lines. */
export function formatLines(bytes, format, size = bytes.length) {
  if (!size) return [];
  if (format === "json") return indentJson(decodeText(bytes));
  if (format === "text") return decodeText(bytes, size).split("\n");
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const row = bytes.subarray(offset, offset + 16);
    const chars = Array.from(row, (byte) =>
      byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·",
    );
    lines.push(
      `${offset.toString(16).padStart(6, "0")}  ${hex(row).padEnd(47)}  ${chars.join("")}`,
    );
  }
  return lines;
}

/** Render an item of /api/key as {lines, caption}, with its changes since `old` if that is given.
    The lines are pairs, as from `diffLines`. The caption says what was compared, or why not. */
export function markChanges(item, old, format) {
  const value = decode(item.value);
  const lines = formatLines(value, format, item.size);
  const unmarked = (caption) => ({ lines: lines.map((line) => ["", line]), caption });
  if (!old) return unmarked("");

  const oldValue = decode(old.value);
  const revision = `revision ${count(old.mod_revision)}`;
  const tooLarge = `too large to compare with ${revision}`;
  if (value.length < item.size || oldValue.length < old.size) return unmarked(tooLarge);
  if (item.value === old.value) return unmarked(`unchanged since ${revision}`);
  if (!availableFormats(oldValue).includes(format))
    return unmarked(`not compared with ${revision}, which has another format`);
  const oldLines = formatLines(oldValue, format);
  if (oldLines.length * lines.length > DIFF_LINES_MAX ** 2) return unmarked(tooLarge);
  const marked = diffLines(oldLines, lines);
  const changes = marked.some(([sign]) => sign) ? "changes" : "only whitespace changed";
  return { lines: marked, caption: `${changes} since ${revision}` };
}

/** Diff two arrays of lines. Returns [sign, line] pairs, where sign is "", "+" or "−". */
export function diffLines(before, after) {
  const common = lcsTable(before, after);
  const result = [];
  let [i, j] = [0, 0];
  while (i < before.length || j < after.length) {
    if (i < before.length && j < after.length && before[i] === after[j]) {
      result.push(["", after[j]]);
      [i, j] = [i + 1, j + 1];
    } else if (i < before.length && (j === after.length || common[i + 1][j] >= common[i][j + 1])) {
      result.push(["−", before[i]]);
      i += 1;
    } else {
      result.push(["+", after[j]]);
      j += 1;
    }
  }
  return result;
}

/** Indent valid JSON. Parsing it would round numbers, and reorder or drop an object's names. */
function indentJson(text) {
  const lines = [""];
  let depth = 0;
  const startLine = () => lines.push("  ".repeat(Math.min(depth, INDENTS_MAX)));
  for (const [token] of text.matchAll(JSON_TOKEN)) {
    const opens = token === "{" || token === "[";
    if (token === "}" || token === "]") {
      depth -= 1;
      startLine();
    }
    lines[lines.length - 1] += token.startsWith('"') ? token : spaced(token);
    if (opens) depth += 1;
    if (opens || token === ",") startLine();
  }
  return lines;
}

const spaced = (token) => (token === ":" ? ": " : token.replace(/\s/g, ""));

/** The longest common subsequence length for every pair of suffixes. */
function lcsTable(before, after) {
  const table = Array.from({ length: before.length + 1 }, () => new Uint16Array(after.length + 1));
  for (let i = before.length - 1; i >= 0; i -= 1) {
    for (let j = after.length - 1; j >= 0; j -= 1) {
      table[i][j] =
        before[i] === after[j]
          ? table[i + 1][j + 1] + 1
          : Math.max(table[i + 1][j], table[i][j + 1]);
    }
  }
  return table;
}

function isObject(text) {
  if (!/^\s*[[{]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
