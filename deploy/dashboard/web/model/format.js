// Numbers, times and names as people read them.

/** @import { Task } from "../api/types" */

const NUMBER = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const COLLATOR = new Intl.Collator("en", { numeric: true });

/** @param {number} value */
export const count = (value) => value.toLocaleString("en");

/** @type {(value: number, noun: string) => string} */
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export const cores = (value) =>
  `${count(Number(value.toFixed(2)))} ${value === 1 ? "core" : "cores"}`;

/** @param {number} fraction */
export const percent = (fraction) => `${NUMBER.format(Number((fraction * 100).toFixed(2)))}%`;

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), BYTE_UNITS.length - 1);
  return `${NUMBER.format(Math.round(value) / 1024 ** power)} ${BYTE_UNITS[power]}`;
}

/** @param {number} value */
export const perSecond = (value) => `${NUMBER.format(value)}/s`;

/** @param {number} seconds */
export const duration = (seconds) =>
  seconds < 1 ? `${NUMBER.format(seconds * 1000)} ms` : `${NUMBER.format(seconds)} s`;

/** @param {number} seconds */
export function age(seconds) {
  if (seconds < 60) return "just now";
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ago`;
  if (seconds < 86_400) return `${Math.floor(seconds / 3600)} h ago`;
  return `${counted(Math.floor(seconds / 86_400), "day")} ago`;
}

/**
 * Shows a length of time in its two largest units.
 * @param {number} seconds
 */
export function span(seconds) {
  const whole = Math.max(Math.round(seconds), 0);
  const parts = [
    { size: Math.floor(whole / 86_400), unit: "d" },
    { size: Math.floor(whole / 3600) % 24, unit: "h" },
    { size: Math.floor(whole / 60) % 60, unit: "min" },
    { size: whole % 60, unit: "s" },
  ];
  const first = parts.findIndex(({ size }) => size > 0);
  if (first < 0) return "0 s";

  const shown = parts.slice(first, first + 2).filter(({ size }) => size > 0);
  return shown.map(({ size, unit }) => `${size} ${unit}`).join(" ");
}

/** @param {string | number} time */
export const clock = (time) => new Date(time).toTimeString().slice(0, 8);

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/**
 * Leaves out the digest, and the additions of the cluster to the name of a sent image.
 * @param {string} image
 */
export const imageName = (image) =>
  image.replace(/@sha256:\w+$/, "").replace(/^stack\.invalid\/[^/]+\/(.+:.+)-[\da-f]{12}$/, "$1");

/**
 * Cuts digests and the IDs of containers and of the cluster's objects to twelve characters.
 * @param {string} text
 */
export const withShortIds = (text) =>
  text.replace(/\b([\da-f]{64}|(?=[a-z]*\d)[\da-z]{25})\b/g, (id) => id.slice(0, 12));

/** @param {Task} task */
export const taskName = (task) => `${task.Service}.${task.Slot || task.Node}`;

/** Orders `web.2` before `web.10`. */
export const compareNames = COLLATOR.compare;

/** @type {(a: Task, b: Task) => number} */
export const compareTasks = (a, b) => compareNames(taskName(a), taskName(b));

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

/**
 * Each of a thousand nodes can cause a warning, so only the first ones are spelled out.
 * @param {string[]} warnings
 */
export function abridged(warnings) {
  const first = warnings.slice(0, 2);
  const others = warnings.length - first.length;
  return first.join("; ") + (others > 0 ? `; and ${count(others)} more` : "");
}
