import assert from "node:assert/strict";
import { test } from "node:test";
import { describeEvent } from "../web/model/events.js";

const ID = "0123456789abcdefghijklmno";
const DIGEST = `@sha256:${"f".repeat(64)}`;

/** @type {(happening: string, attributes: Record<string, string>) => string} */
function told(happening, Attributes) {
  const [Type = "", Action = ""] = happening.split(" ");
  const event = { Type, Action, Actor: { ID, Attributes }, time: 0, timeNano: 0 };
  const { kind, name, text, tone } = describeEvent(event, (id) => (id === "n2" ? "w2" : undefined));
  return `${tone}: ${kind} ${name} ${text}`;
}

/** @type {(fact: string, old: string, value: string) => Record<string, string>} */
const changed = (fact, old, value) => ({ [`${fact}.old`]: old, [`${fact}.new`]: value });

test("an update of a service names each change", () => {
  const web = (facts = {}) => told("service update", { name: "web", ...facts });
  assert.equal(web(), "idle: Service web got new settings.");
  assert.equal(
    web({ ...changed("image", `a:1${DIGEST}`, "a:2"), ...changed("replicas", "2", "1") }),
    "idle: Service web changed its image from a:1 to a:2 and was scaled from 2 to 1 replica.",
  );
  assert.equal(
    web(changed("image", "a:1@sha256:ee", `a:1${DIGEST}`)),
    "idle: Service web got another build of a:1.",
  );
  assert.equal(
    web(changed("updatestate", "updating", "rollback_started")),
    "warn: Service web began to roll back.",
  );
});

test("a run begins once, and its failure is bad", () => {
  const job = (facts = {}) => told("service update", { name: "sum", ...facts });
  const next = {
    ...changed("jobiteration", "1", "2"),
    ...changed("jobstate", "failed", "running"),
  };
  assert.equal(job(next), "idle: Job sum began a run.");
  assert.equal(job(changed("jobstate", "running", "failed")), "bad: Job sum failed.");
});

test("a node that goes down does not answer again", () => {
  const facts = { ...changed("state", "ready", "down"), ...changed("suspect", "true", "false") };
  assert.equal(told("node update", { name: "w1", ...facts }), "bad: Node w1 went down.");
});

test("no sentence has a long ID", () => {
  const task = { name: `web.${ID}.${ID}`, service: "web", node: "w1", "node.id": ID };
  assert.equal(told("task running", task), "good: Task web is running on w1.");
  assert.equal(
    told("task rejected", { ...task, slot: "2", error: `no image a${DIGEST} for ${ID}.` }),
    "bad: Task web.2 was rejected on w1: no image a@sha256:ffffffffffff for 0123456789ab.",
  );
  assert.equal(told("node create", { name: "" }), "idle: Node 0123456789ab joined the cluster.");
  assert.equal(
    told("service data-left", { name: "db", task: `db.1.${ID}`, node: "w1", volumes: "rows" }),
    "warn: Service db left the data of rows on w1.",
  );
});

test("a move names its nodes", () => {
  const move = (target = "") =>
    told("volume move-start", { name: "rows", node: "w1", "target.id": target });
  assert.equal(move("n2"), "idle: Volume rows began to move from w1 to w2.");
  assert.equal(move(ID), "idle: Volume rows began to move from w1 to another node.");
});

test("the decisions of the managers have their reasons", () => {
  assert.equal(
    told("service autoscale", { name: "web", ...changed("replicas", "2", "4"), reason: "busy" }),
    "idle: Service web was scaled from 2 to 4 replicas by the autoscaler: busy.",
  );
  assert.equal(
    told("certificate fail", { name: "a.test", error: "no answer" }),
    "bad: The certificate of a.test could not be issued: no answer.",
  );
});

test("the events of a newer daemon stay readable", () => {
  assert.equal(told("stack freeze", { name: "shop" }), "idle: Stack shop reported “freeze”.");
  assert.equal(
    told("node update", { name: "w1", ...changed("zone", "a", "b") }),
    "idle: Node w1 changed its zone to b.",
  );
});
