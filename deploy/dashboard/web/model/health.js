// Shows and sorts the health that the managers report (manager/core/src/report/health.rs).

/** @import { Node, Service, Stack, Summary, Volume } from "../api/types" */
import { capitalized, compareNames } from "./format.js";

/** The most urgent tone comes first. */
const TONES = /** @type {const} */ (["bad", "warn", "busy", "idle", "good"]);

/** @typedef {typeof TONES[number]} Tone */
/** @typedef {{tone: Tone, label: string, reason: string}} Health */
/** @typedef {{kind: string, id: string, Name: string, health: Health}} Concern */

/** @type {Record<string, Tone>} */
const OUTCOMES = {
  good: "good",
  deployed: "good",
  done: "good",
  completed: "good",
  running: "busy",
  deploying: "busy",
  removing: "busy",
  "rolled back": "warn",
  failed: "bad",
  refused: "bad",
};

/** @type {(tone: Tone, label: string, reason?: string | null) => Health} */
const health = (tone, label, reason) => ({ tone, label, reason: reason ?? "" });

/**
 * Colours the state of a revision, a deployment, a run or an audited request.
 * @type {(state: string, reason?: string | null) => Health}
 */
export const outcome = (state, reason) =>
  health(OUTCOMES[state] ?? "idle", capitalized(state), reason);

/** @param {Service} service */
export const isJob = (service) => service.Mode.endsWith("-job");

/** @param {Health} state */
export const isProblem = ({ tone }) => tone === "bad" || tone === "warn";

/** @param {Node | Service} object */
export function healthOf({ Health }) {
  return health(Health.Urgency, capitalized(Health.State), Health.Reason);
}

/** @param {Stack} stack */
export const stackHealth = (stack) => outcome(stack.State, stack.Message);

/** @param {Pick<Volume, "State" | "Urgency">} volume */
export const stateOf = ({ State, Urgency }) => health(Urgency || "idle", capitalized(State));

/**
 * Sorts by urgency, and then by name.
 * @template {{Name: string}} T
 * @param {T[]} items
 * @param {(item: T) => Health} rate
 */
export function urgentFirst(items, rate) {
  const ranked = items.map((item) => ({ item, rank: TONES.indexOf(rate(item).tone) }));
  ranked.sort((a, b) => a.rank - b.rank || compareNames(a.item.Name, b.item.Name));
  return ranked.map(({ item }) => item);
}

/**
 * Returns everything that has a problem or is changing.
 * @type {(summary: Summary, stacks: Stack[]) => Concern[]}
 */
export function concerns({ Nodes, Services }, stacks) {
  /** @type {(kind: string, id: string, Name: string, state: Health) => Concern} */
  const concern = (kind, id, Name, state) => ({ kind, id, Name, health: state });
  const all = [
    ...Nodes.map((one) => concern("node", one.ID, one.Name, healthOf(one))),
    ...Services.map((one) => concern("service", one.Name, one.Name, healthOf(one))),
    ...stacks.map((one) => concern("stack", one.Name, one.Name, stackHealth(one))),
  ];
  const unsettled = all.filter((one) => isProblem(one.health) || one.health.tone === "busy");
  return urgentFirst(unsettled, (one) => one.health);
}
