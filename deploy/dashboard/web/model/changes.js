// Describes the changes that events stand for.

import { withoutDigest } from "./format.js";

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
