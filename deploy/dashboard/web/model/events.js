// Turns the events of deploy/operations/src/events.rs and of tasks into sentences.

/** @import { ClusterEvent } from "../api/types" */
/** @import { Tone } from "./health.js" */
import { capitalized, counted, withShortIds, imageName } from "./format.js";

/**
 * The sentence is `kind`, `name` and `text` in a row, as in "Service web was removed."
 * @typedef {{kind: string, name: string, text: string, tone: Tone}} Sentence
 */
/** @typedef {[text: string, tone?: Tone]} Clause */
/** @typedef {Record<string, string | undefined>} Attributes */
/** @typedef {(id: string) => string | undefined} NodeNames */

/** @type {Tone[]} */
const TONES = ["bad", "warn", "good"];

/**
 * The clauses for the facts that have a few fixed values, by the new value.
 * @type {Record<string, Record<string, Clause>>}
 */
const STATES = {
  availability: {
    active: ["takes tasks again"],
    pause: ["takes no new tasks"],
    drain: ["began to drain"],
  },
  role: { manager: ["became a manager"], worker: ["became a worker"] },
  state: {
    ready: ["became ready", "good"],
    down: ["went down", "bad"],
    disconnected: ["lost its connection", "warn"],
  },
  suspect: { true: ["stopped answering", "warn"], false: ["answers again", "good"] },
  diskpressure: {
    true: ["has a nearly full disk", "warn"],
    false: ["has free disk space again", "good"],
  },
  updatestate: {
    updating: ["began to update"],
    paused: ["paused its update", "warn"],
    completed: ["completed its update", "good"],
    rollback_started: ["began to roll back", "warn"],
    rollback_paused: ["paused its rollback", "bad"],
    rollback_completed: ["completed its rollback"],
  },
  jobstate: {
    running: ["began a run"],
    completed: ["completed", "good"],
    failed: ["failed", "bad"],
  },
};

/** @type {Record<string, (old: string, value: string) => string>} */
const VALUES = {
  image: (old, value) =>
    imageName(old) === imageName(value)
      ? `got another build of ${imageName(value)}`
      : `changed its image from ${imageName(old)} to ${imageName(value)}`,
  replicas: (old, value) => `was scaled from ${old} to ${counted(Number(value), "replica")}`,
  subnets: (_, value) => `has the subnets ${value.replaceAll(",", ", ")} now`,
  jobiteration: () => "began a run",
};

/** @type {Record<string, Clause>} */
const TASK_STATES = {
  new: ["was created"],
  pending: ["waits for a node"],
  assigned: ["was assigned"],
  accepted: ["was accepted"],
  preparing: ["is being prepared"],
  ready: ["is ready to start"],
  starting: ["is starting"],
  running: ["is running", "good"],
  complete: ["completed"],
  shutdown: ["was stopped"],
  failed: ["failed", "bad"],
  rejected: ["was rejected", "bad"],
  orphaned: ["was given up", "warn"],
};

/** @param {Attributes} all */
const comparison = (all) =>
  `${all["canary.errors"]} of ${all["canary.requests"]} requests failed, and ` +
  `${all["old.errors"]} of ${all["old.requests"]} at the old tasks`;

/** @type {Record<string, (all: Attributes, nodeName: NodeNames) => Clause>} */
const ACTIONS = {
  "node create": () => ["joined the cluster"],
  "certificate issue": ({ expires }) => [
    `was issued, valid until ${expires?.slice(0, 10)}`,
    "good",
  ],
  "certificate fail": () => ["could not be issued", "bad"],
  "volume move-start": (all, nodeName) => [
    `began to move from ${all.node} to ${nodeName(all["target.id"] ?? "") ?? "another node"}`,
  ],
  "volume move": ({ node }) => [`moved to ${node}`, "good"],
  "volume move-fail": ({ node }) => [`stays on ${node}`, "warn"],
  "service data-left": ({ node, volumes }) => [`left the data of ${volumes} on ${node}`, "warn"],
  "service autoscale": (all) => [`${changes(all)[0]} by the autoscaler: ${all.reason}`],
  "service canary-wait": () => ["waits for more requests to judge its canaries"],
  "service canary-promote": (all) => [`promoted its canaries: ${comparison(all)}`, "good"],
  "service canary-rollback": (all) => [`rejected its canaries: ${comparison(all)}`, "bad"],
  "service vulnerable": ({ count, severity, ids }) => [
    `has ${count} new ${count === "1" ? "vulnerability" : "vulnerabilities"} of severity ` +
      `${count === "1" ? "" : "up to "}${severity}: ${ids?.replaceAll(",", ", ")}`,
    "bad",
  ],
};

/** @type {(event: ClusterEvent, nodeName: NodeNames) => Sentence} */
export function describeEvent(event, nodeName) {
  const [text, tone = "idle"] = clause(event, nodeName);
  const { Attributes } = event.Actor;
  const error = Attributes.error?.replace(/^task: /, "");
  const message = Attributes["revision.message"];
  const note = [message && `“${message}”`, Attributes["revision.author"]]
    .filter(Boolean)
    .join(", by ");
  const end = note ? ` (${message ? "" : "by "}${note}).` : ".";

  return {
    kind: kindOf(event),
    name: nameOf(event, nodeName),
    text: withShortIds(error ? `${text}: ${error}` : text).replace(/\.?$/, "") + end,
    tone,
  };
}

/** @param {ClusterEvent} event */
function kindOf({ Type, Actor: { Attributes } }) {
  if (Attributes["jobstate.new"] || Attributes["jobiteration.new"]) return "Job";
  return Type === "certificate" ? "The certificate of" : capitalized(Type);
}

/** @type {(event: ClusterEvent, nodeName: NodeNames) => string} */
function nameOf({ Type, Actor: { ID, Attributes } }, nodeName) {
  const { name, service, slot } = Attributes;
  if (Type === "task") return [service, slot].filter(Boolean).join(".");

  // A node tells its name only after it has joined.
  return name || withShortIds(nodeName(ID) || ID);
}

/** @type {(event: ClusterEvent, nodeName: NodeNames) => Clause} */
function clause({ Type, Action, Actor: { Attributes } }, nodeName) {
  if (Type === "task") return taskClause(Action, Attributes);

  const particular = ACTIONS[`${Type} ${Action}`];
  if (particular) return particular(Attributes, nodeName);
  if (Action === "update") return changes(Attributes);
  if (Action === "create" || Action === "remove") return [`was ${Action}d`];
  return [`reported “${Action}”`];
}

/** @type {(state: string, all: Attributes) => Clause} */
function taskClause(state, { node, exitCode, error }) {
  const [text, tone] = TASK_STATES[state] ?? [`is ${state}`];
  if (node && state === "pending") return [`waits for ${node}`];

  const place = node ? ` ${state === "assigned" ? "to" : "on"} ${node}` : "";
  const status = state === "failed" && exitCode && !error ? ` with status ${exitCode}` : "";
  return [text + place + status, tone];
}

/**
 * Joins the facts of an update, which come in pairs such as `image.old` and `image.new`.
 * @type {(all: Attributes) => Clause}
 */
function changes(all) {
  const facts = Object.keys(all).flatMap((key) => /^(.+)\.new$/.exec(key)?.[1] ?? []);
  // A node that goes down is no longer suspect, but it does not answer either.
  const told = facts.filter((fact) => fact !== "suspect" || !facts.includes("state"));
  const clauses = told.map((fact) => change(fact, all[`${fact}.old`], all[`${fact}.new`]));

  const text = [...new Set(clauses.map(([words]) => words))].join(" and ");
  const tone = TONES.find((worst) => clauses.some(([, own]) => own === worst));
  return [text || "got new settings", tone];
}

/** @type {(fact: string, old?: string, value?: string) => Clause} */
function change(fact, old = "", value = "") {
  return STATES[fact]?.[value] ?? [VALUES[fact]?.(old, value) ?? `changed its ${fact} to ${value}`];
}
