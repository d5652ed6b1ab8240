// Decides how well nodes, services and stacks are.

/** @import { Node, Service, Stack, Summary } from "../api/types" */
import { capitalized, compareNames, counted } from "./format.js";

/** The most urgent tone comes first. */
const TONES = /** @type {const} */ (["bad", "warn", "busy", "idle", "good"]);

/** @typedef {typeof TONES[number]} Tone */
/** @typedef {{tone: Tone, label: string, reason: string}} Health */
/** @typedef {{kind: string, id: string, Name: string, health: Health}} Concern */

/** @type {Record<string, Tone>} */
const OUTCOMES = {
  good: "good",
  deployed: "good",
  completed: "good",
  done: "good",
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
 * Rates the state of a revision, a job's run or an audited request.
 * @type {(state: string, reason?: string | null) => Health}
 */
export const outcome = (state, reason) =>
  health(OUTCOMES[state] ?? "idle", capitalized(state), reason);

/** @param {Service} service */
export const isJob = (service) => service.Mode.endsWith("-job");

/** @param {Health} state */
export const isProblem = ({ tone }) => tone === "bad" || tone === "warn";

/** @param {Node} node */
export function nodeHealth(node) {
  if (node.State === "down") return health("bad", "Down", "The node sends no heartbeats");
  if (node.State === "disconnected") return health("idle", "Left");
  if (node.Manager?.Reachability === "unreachable") {
    return health("bad", "Unreachable", "The other managers cannot reach this manager");
  }
  if (node.Manager?.Reachability === "diverged") {
    return health("bad", "Diverged", "This manager has another state than the leader");
  }
  if (node.Problems.length > 0) return health("warn", "Impaired", node.Problems.join("; "));
  if (node.State !== "ready") return health("busy", "Joining");

  if (node.Availability === "active") return health("good", "Ready");
  if (node.Availability === "pause") return health("idle", "Paused");
  if (node.Tasks > 0) return health("busy", "Draining", `${counted(node.Tasks, "task")} left`);
  return health("idle", "Drained");
}

/** @param {Service} service */
export function serviceHealth(service) {
  const { Update: update, RunningTasks: running, DesiredTasks: desired, Error: error } = service;
  if (isJob(service)) return outcome(service.RunState ?? "scheduled", error);
  if (desired === 0) return health("idle", "Stopped");
  if (running === 0 && error) return health("bad", "Down", error);

  if (update?.Hold === "canary") return health("warn", "Canary", "The update waits for promotion");
  if (update?.Hold === "user") return health("warn", "Paused", update.Message);
  if (update?.State.endsWith("paused")) return health("bad", "Update failed", update.Message);
  if (update?.State === "updating") return health("busy", "Updating", error);
  if (update?.State === "rollback_started")
    return health("busy", "Rolling back", update.RollbackReason);

  if (running < desired && error) return health("warn", "Degraded", error);
  if (service.RecentFailures > 1) return health("warn", "Restarting", error);
  if (running < desired) return health("busy", "Starting", `${running} of ${desired} running`);
  if (update?.RollbackReason) return health("warn", "Rolled back", update.RollbackReason);
  return health("good", "Healthy");
}

/** @param {Stack} stack */
export const stackHealth = (stack) => outcome(stack.State, stack.Message);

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
  const all = [
    ...Nodes.map((one) => ({ kind: "node", id: one.ID, Name: one.Name, health: nodeHealth(one) })),
    ...Services.map((one) => ({
      kind: "service",
      id: one.Name,
      Name: one.Name,
      health: serviceHealth(one),
    })),
    ...stacks.map((one) => ({
      kind: "stack",
      id: one.Name,
      Name: one.Name,
      health: stackHealth(one),
    })),
  ];
  const unsettled = all.filter((one) => isProblem(one.health) || one.health.tone === "busy");
  return urgentFirst(unsettled, (one) => one.health);
}
