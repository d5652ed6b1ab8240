// The settings of a service, and the differences between its revisions, as people read them.

/** @import { Mount, Resources, SpecChange } from "../api/types" */
import { bytes, cores, count, withShortIds } from "./format.js";

/** @typedef {{field: string, removed: string[], added: string[]}} Difference */

/** The order of the items matters in these lists. */
const COMMANDS = ["Command", "Args", "Healthcheck.Test"];

/** @type {Record<string, string>} */
const FIELD_NAMES = {
  "EndpointSpec.Ports": "Ports",
  Env: "Environment",
  "Placement.Constraints": "Constraints",
  "Resources.Limits.MemoryBytes": "Memory limit",
  "Resources.Limits.NanoCPUs": "CPU limit",
  "Resources.Reservations.MemoryBytes": "Reserved memory",
  "Resources.Reservations.NanoCPUs": "Reserved CPU",
};

/** @param {Mount} mount */
export const mountSource = ({ Type, Source }) =>
  Source || (Type === "tmpfs" ? "tmpfs" : "anonymous volume");

/** @param {Resources} resources */
export function amounts({ NanoCPUs, MemoryBytes, Pids } = {}) {
  const all = [
    NanoCPUs && cores(NanoCPUs / 1e9),
    MemoryBytes && `${bytes(MemoryBytes)} of memory`,
    Pids && `${count(Pids)} processes`,
  ];
  return all.filter(Boolean).join(", ");
}

/**
 * Short forms for the items of lists, which the API sends as JSON.
 * @type {Record<string, (item: any) => string>}
 */
const ITEMS = {
  Mounts: (one) => `${mountSource(one)} at ${one.Target}${one.ReadOnly ? ", read-only" : ""}`,
  Secrets: (one) => one.SecretName,
  Configs: (one) => one.ConfigName,
  "EndpointSpec.Ports": (one) => `${one.PublishedPort ?? "any"}:${one.TargetPort}/${one.Protocol}`,
};

/** @type {(change: SpecChange) => Difference} */
export function difference({ Field: field, Old, New, Removed, Added }) {
  if (field === "ForceUpdate") return { field: "Restart", removed: [], added: [] };

  const isList = Removed.length + Added.length > 0 && !COMMANDS.includes(field);
  const [removed, added] = isList ? [Removed, Added] : [present(Old), present(New)];
  const short = {
    removed: removed.map((text) => readable(field, text)),
    added: added.map((text) => readable(field, text)),
  };

  // The short forms omit details, and one of those may be the whole change.
  const hidesChange = short.removed.some((text) => short.added.includes(text));
  const name = FIELD_NAMES[field] ?? field.replace(/^Labels\./, "Label ");
  return { field: name, ...(hidesChange ? { removed, added } : short) };
}

/** @param {string} value */
const present = (value) => (value === "none" ? [] : [value]);

/** @type {(field: string, text: string) => string} */
function readable(field, text) {
  const item = ITEMS[field];
  if (item && text.startsWith("{")) return item(JSON.parse(text));
  if (/^Resources\..*Bytes$/.test(field) && Number(text) > 0) return bytes(Number(text));
  if (/^Resources\..*NanoCPUs$/.test(field)) return cores(Number(text) / 1e9);
  // Two builds have one name, so the id of a sent image stays.
  if (field === "Image")
    return withShortIds(
      text.replace(/^stack\.invalid\/[^/]+\/(.+)-([\da-f]{12})(@.*)?$/, "$1 ($2)"),
    );
  return field === "Networks" ? withShortIds(text) : text;
}

/** @param {{Author?: string, ClaimedAuthor?: string}} revision */
export function authorName({ Author: author, ClaimedAuthor }) {
  if (!author) return "Unknown";
  if (author === "<hidden>") return "Hidden";
  if (ClaimedAuthor) return `${ClaimedAuthor} (claimed)`;
  return author === "node:manager" ? "Automatic" : author;
}
