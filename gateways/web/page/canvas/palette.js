/* Exposes the page's CSS colours to canvas code. */

const NAMES = [
  "background",
  "ink",
  "secondary",
  "tertiary",
  "rule",
  "selected",
  "danger",
  "term-0",
  "term-1",
  "term-2",
  "term-3",
];

let colours = null;

/** All colours by name; `term(5)` is the colour of term 5. */
export function palette() {
  colours ??= readColours();
  return colours;
}

/** Drop the cached colours after a theme change. */
export const resetPalette = () => {
  colours = null;
};

/** The colour number of a term, for the data-term attribute. */
export const hue = (term) => (term ?? 0) % 4;

export const font = (size, weight = 400) =>
  `${weight} ${size}px "IBM Plex Sans", system-ui, sans-serif`;

function readColours() {
  const probe = document.createElement("i");
  document.body.append(probe);
  const byName = Object.fromEntries(
    NAMES.map((name) => {
      probe.style.color = `var(--${name})`;
      return [name, getComputedStyle(probe).color];
    }),
  );
  probe.remove();
  return { ...byName, term: (term) => byName[`term-${hue(term)}`] };
}
