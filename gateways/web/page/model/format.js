/* Human-readable formatting of numbers, sizes and times. */

const thousands = new Intl.NumberFormat("en-US"); // expensive to create, so shared

/** 1204381 as "1,204,381". */
export const count = (number) => thousands.format(Math.round(number));

/** A number with its noun: "1 key", "3 keys". */
export const pluralize = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** 212000000 as "212 MB". */
export function bytes(number) {
  const units = ["bytes", "KB", "MB", "GB", "TB"];
  let unit = 0;
  while (number >= 999.5 && unit < units.length - 1) {
    number /= 1000;
    unit += 1;
  }
  return `${round(number, unit > 0)} ${units[unit]}`;
}

/** 6.13 as "6.1 ms", 1240 as "1.2 s". */
export function milliseconds(number) {
  if (number < 999.5) return `${round(number, number < 100)} ms`;
  return number < 9950 ? `${(number / 1000).toFixed(1)} s` : duration(number);
}

/** A signed offset in milliseconds, with one decimal: "−8.2", "0", "185.6". */
export const offset = (ms) => (ms === 0 ? "0" : ms.toFixed(1).replace("-", "−"));

/** A rounded duration: "4 s", "41 min", "3 h", "12 d". */
export function duration(ms) {
  const seconds = ms / 1000;
  if (seconds < 59.5) return `${Math.round(seconds)} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 36 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

/** The local time of day, as "21:25:48". */
export function timeOfDay(ms, digits = 0) {
  const time = new Date(ms);
  const pad = (number) => String(number).padStart(2, "0");
  const text = `${pad(time.getHours())}:${pad(time.getMinutes())}:${pad(time.getSeconds())}`;
  return digits ? `${text}.${String(time.getMilliseconds()).padStart(3, "0")}` : text;
}

/** "node1", "node1 and node3", "node1, node2 and node3". */
export function joinNames(names) {
  if (names.length < 2) return names.join("");
  return `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`;
}

function round(number, fraction) {
  return fraction && number < 9.95 && number % 1 ? number.toFixed(1) : count(number);
}
