// Describes the changes that revisions and events stand for.

import { withoutDigest } from "./format.js";

/** Members that only group others, and so say nothing about a change. */
const GROUPS = ["TaskTemplate", "ContainerSpec"];

/** Attributes that repeat the object or the action of an event. */
const REPEATED = ["name", "service", "slot", "state", "desiredstate"];

/** @type {Record<string, string>} */
const WORDS = {
  updatestate: "rollout",
  jobstate: "job",
  jobiteration: "run",
  exitCode: "exit status",
};

/**
 * Returns the names of the settings in which two specs differ.
 * @type {(before: Record<string, any>, after: Record<string, any>) => string[]}
 */
export function changedSettings(before, after) {
  return Object.keys({ ...before, ...after }).flatMap((name) => {
    if (GROUPS.includes(name)) return changedSettings(before[name] ?? {}, after[name] ?? {});
    return JSON.stringify(before[name]) === JSON.stringify(after[name]) ? [] : [name];
  });
}

/**
 * Joins the attributes of an event, without its name and IDs.
 * @param {Record<string, string>} attributes
 */
export function describeAttributes(attributes) {
  const parts = Object.entries(attributes).flatMap(([key, value]) => {
    if (REPEATED.includes(key) || /\.(old|id)$/.test(key)) return [];

    const name = key.replace(/\.new$/, "");
    const old = attributes[`${name}.old`];
    return `${WORDS[name] ?? name}: ${old ? `${withoutDigest(old)} → ` : ""}${withoutDigest(value)}`;
  });
  return parts.join(" · ");
}
