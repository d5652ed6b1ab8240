/** @import { Node, Service } from "../web/api/types" */
import assert from "node:assert/strict";
import { test } from "node:test";
import { changedSettings, describeAttributes } from "../web/model/changes.js";
import { abridged, bytes } from "../web/model/format.js";
import { concerns, serviceHealth } from "../web/model/health.js";
import { Lines } from "../web/model/lines.js";
import { LogDecoder } from "../web/model/log.js";
import { Tail } from "../web/model/tail.js";

/** @type {Service} */
const SERVICE = {
  ID: "s",
  Name: "web",
  Stack: null,
  Image: "web:1",
  Mode: "replicated",
  RunningTasks: 2,
  DesiredTasks: 2,
  CompletedTasks: 0,
  Update: null,
  RunState: null,
  RecentFailures: 0,
  Error: null,
};

/** @type {Node} */
const NODE = {
  ID: "n",
  Name: "w1",
  State: "ready",
  Availability: "active",
  Addr: null,
  Manager: null,
  Tasks: 1,
  NanoCpus: { Total: 0, Reserved: 0 },
  MemoryBytes: { Total: 0, Reserved: 0 },
  Problems: [],
};

test("a service has a problem only while something is wrong", () => {
  const paused = { State: "paused", Message: "", Hold: null, RollbackReason: "" };
  /** @type {Record<string, Partial<Service>>} */
  const cases = {
    Healthy: { Error: "exit 1", RecentFailures: 1 },
    Restarting: { Error: "exit 1", RecentFailures: 2 },
    Starting: { RunningTasks: 0 },
    Down: { RunningTasks: 0, Error: "no suitable node" },
    Degraded: { RunningTasks: 1, Error: "no suitable node" },
    Stopped: { RunningTasks: 0, DesiredTasks: 0, Error: "exit 1" },
    Completed: { RunningTasks: 0, Mode: "replicated-job", RunState: "completed" },
    Canary: { Update: { ...paused, Hold: "canary" } },
    "Update failed": { Update: paused },
    "Rolled back": { Update: { ...paused, State: "rollback_completed", RollbackReason: "exit 1" } },
  };
  for (const [label, change] of Object.entries(cases)) {
    assert.equal(serviceHealth({ ...SERVICE, ...change }).label, label);
  }
});

test("the worst concern comes first, and a drained node is none", () => {
  const Nodes = [
    NODE,
    { ...NODE, Name: "draining", Availability: "drain" },
    { ...NODE, Name: "drained", Availability: "drain", Tasks: 0 },
    { ...NODE, Name: "full", Problems: ["the disk is nearly full"] },
    { ...NODE, Name: "w10", State: "down" },
    { ...NODE, Name: "w9", State: "down" },
  ];
  const names = concerns({ Nodes, Services: [SERVICE] }, []).map((one) => one.Name);
  assert.deepEqual(names, ["w9", "w10", "full", "draining"]);
});

test("a log may be cut at any byte, with or without frames", () => {
  const time = "2026-01-02T03:04:05Z";
  const line = Buffer.from(`${time} a=b,com.docker.swarm.task.id=t1  \x1b[31mgrün\x1b[0m\r\n`);
  const frame = Buffer.from([2, 0, 0, 0, 0, 0, 0, line.length, ...line]);

  for (const [type, one] of Object.entries({ "raw-stream": line, "multiplexed-stream": frame })) {
    const stream = Uint8Array.from([...one, ...one]);
    const expected = { time, taskId: "t1", text: " grün", isError: one === frame };
    for (let cut = 0; cut < stream.length; cut++) {
      const decoder = new LogDecoder(type);
      const lines = [...decoder.push(stream.slice(0, cut)), ...decoder.push(stream.slice(cut))];
      assert.deepEqual(lines, [expected, expected]);
    }
  }
});

test("endless lines and streams are bounded", async () => {
  assert.equal(new Lines().push(new Uint8Array(1 << 16)).length, 1);

  const kept = await new Promise((publish) => {
    const tail = new Tail(2, publish);
    for (const item of [1, 2, 3]) tail.add([item]);
  });
  assert.deepEqual(kept, [2, 3]);
});

test("a revision names its changed settings without their values", () => {
  const before = { Name: "a", TaskTemplate: { ContainerSpec: { Image: "a:1", User: "me" } } };
  const after = { Name: "a", TaskTemplate: { ContainerSpec: { Image: "a:1", Env: ["KEY=1"] } } };
  assert.deepEqual(changedSettings(before, after), ["User", "Env"]);
});

test("an event pairs old and new values", () => {
  const attributes = { name: "web", "image.new": "a:2@sha256:ff", "image.old": "a:1", node: "w1" };
  assert.equal(describeAttributes(attributes), "image: a:1 → a:2 · node: w1");
});

test("sizes have three digits and a binary unit", () => {
  assert.deepEqual([0, 0.4, 1536, 1e9].map(bytes), ["0 B", "0 B", "1.5 KiB", "954 MiB"]);
});

test("many warnings take one line", () => {
  assert.deepEqual([[], ["a"], [..."abcde"]].map(abridged), ["", "a", "a; b; and 3 more"]);
});
