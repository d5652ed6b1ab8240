// Sorts the managers' list of problems into the parts of the pages.

/** @import { Problem, Subject } from "../api/types" */
/** @import { Concern } from "./health.js" */

/** @type {Record<string, string>} */
const SECTIONS = { service: "services", node: "nodes", volume: "volumes", host: "routes" };

/** @param {Problem[]} problems */
export const unmuted = (problems) => problems.filter((problem) => !problem.MutedUntil);

/**
 * Returns the address of the object's page; empty if the object has none.
 * @param {Subject} object
 */
export function pathOf({ Kind, Name }) {
  const section = SECTIONS[Kind];
  if (!section) return [];
  return Kind === "host" ? [section] : [section, Name];
}

/**
 * Returns the problems that a section of the navigation counts. The overview counts all.
 * @type {(problems: Problem[], section: string) => Problem[]}
 */
export const ofSection = (problems, section) =>
  unmuted(problems).filter((one) => section === "overview" || pathOf(one.Object)[0] === section);

/**
 * Leaves out the objects that the list of problems has, muted or not.
 * @type {(concerns: Concern[], problems: Problem[]) => Concern[]}
 */
export function unlisted(concerns, problems) {
  const listed = new Set(problems.map(({ Object: { Kind, Name } }) => `${Kind} ${Name}`));
  return concerns.filter(({ kind, Name }) => !listed.has(`${kind} ${Name}`));
}
