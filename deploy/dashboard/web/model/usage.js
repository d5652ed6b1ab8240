// The use of processors, memory and disks, for one node or summed over many.

/** @import { Amount, Node, NodeUsage } from "../api/types" */
import { bytes, cores, sum } from "./format.js";

const NEARLY_FULL = 0.85;

/** @typedef {"CPU" | "Memory" | "Disk"} Resource */

/**
 * `used` and `reserved` are fractions. `used` is absent if no node has answered, and `reserved`
 * for a resource that tasks cannot reserve.
 * @typedef {{used?: number, reserved?: number, total: string, isNearlyFull: boolean}} Load
 */

/** @type {Resource[]} */
export const RESOURCES = ["CPU", "Memory", "Disk"];

/** @type {(resource: Resource, value: number) => string} */
export const quantity = (resource, value) => (resource === "CPU" ? cores(value) : bytes(value));

/**
 * The summary has the totals and reservations, so these show before the nodes have answered.
 * @type {(resource: Resource, node: Node, usage?: NodeUsage) => Amount}
 */
export function amountOf(resource, { NanoCpus, MemoryBytes }, usage) {
  if (resource === "Memory") return { ...MemoryBytes, Used: usage?.MemoryBytes.Used };
  if (resource === "Disk") return usage?.DiskBytes ?? { Total: 0, Reserved: 0 };
  return { Total: NanoCpus.Total / 1e9, Reserved: NanoCpus.Reserved / 1e9, Used: usage?.Cpus.Used };
}

/**
 * A node that has not answered counts neither as idle nor as busy.
 * @type {(resource: Resource, amounts: Amount[]) => Load}
 */
export function load(resource, amounts) {
  const measured = amounts.filter((one) => typeof one.Used === "number");
  const total = sum((measured.length > 0 ? measured : amounts).map((one) => one.Total));
  const used = share(measured, "Used");

  return {
    used,
    reserved: resource === "Disk" ? undefined : share(amounts, "Reserved"),
    total: total > 0 ? quantity(resource, total) : "",
    isNearlyFull: (used ?? 0) > NEARLY_FULL,
  };
}

/** @type {(amounts: Amount[], part: "Used" | "Reserved") => number | undefined} */
function share(amounts, part) {
  const total = sum(amounts.map((one) => one.Total));
  return total > 0 ? sum(amounts.map((one) => one[part] ?? 0)) / total : undefined;
}
