/* Computes the canvas layout from the width and the number of nodes. */

const HEADER = 30; // the indexes above the logs
const ACTIONS = 176;

/** All values are in pixels. `y(row)` is the centre of a row's circle. */
export function computeLayout(width, rows, hasActions, isPhone) {
  const height = isPhone ? 84 : rowHeight(rows);
  const size = isPhone ? phone(width) : desktop(width, hasActions);
  const header = isPhone ? 0 : HEADER;
  return {
    ...size,
    width,
    isPhone,
    header,
    rowHeight: height,
    height: header + height * Math.max(1, rows) + (isPhone ? 0 : 8),
    radius: isPhone ? 18 : Math.min(26, height / 2 - 9),
    y: (row) => header + height * row + (isPhone ? 26 : height / 2),
    logY: (row) => header + height * row + (isPhone ? 50 : height / 2),
  };
}

function rowHeight(rows) {
  if (rows <= 3) return 98;
  return rows <= 5 ? 76 : 60;
}

function desktop(width, hasActions) {
  const lines = Math.max(70, Math.min(160, width * 0.12));
  const name = lines + 72;
  const right = width < 1000 ? 40 : ACTIONS + 28;
  return {
    lines,
    circle: lines + 28,
    name,
    log: name + 172,
    logEnd: width - (hasActions ? right : 24),
    cell: { width: 20, pitch: 23.5, height: 33, low: 21 },
    earlierTermsMax: 3,
  };
}

const phone = (width) => ({
  lines: 42,
  circle: 62,
  name: 90,
  log: 90,
  logEnd: width,
  cell: { width: 14.5, pitch: 17.5, height: 26, low: 15 },
  earlierTermsMax: 1,
});
