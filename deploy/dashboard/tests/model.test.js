/** @import { Node, Problem, Service } from "../web/api/types" */
import assert from "node:assert/strict";
import { test } from "node:test";
import { abridged, bytes, span } from "../web/model/format.js";
import { concerns, healthOf, stateOf } from "../web/model/health.js";
import { Lines } from "../web/model/lines.js";
import { LogDecoder } from "../web/model/log.js";
import { ofSection, pathOf, unlisted } from "../web/model/problems.js";
import { Tail } from "../web/model/tail.js";
import { RESOURCES, amountOf, load } from "../web/model/usage.js";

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
  Error: null,
  Health: { State: "running", Urgency: "good" },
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
  Health: { State: "ready", Urgency: "good" },
};

test("only the daemon decides the health", () => {
  const absent = { ...SERVICE, RunningTasks: 0, Error: "exit 1" };
  assert.equal(healthOf(absent).label, "Running");

  const shown = healthOf({ ...absent, Health: { State: "rolled back", Urgency: "warn" } });
  assert.deepEqual(shown, { tone: "warn", label: "Rolled back", reason: "" });
});

test("the worst concern comes first, and a drained node is none", () => {
  /** @type {Node[]} */
  const Nodes = [
    NODE,
    { ...NODE, Name: "draining", Health: { State: "draining", Urgency: "busy" } },
    { ...NODE, Name: "drained", Health: { State: "drained", Urgency: "idle" } },
    { ...NODE, Name: "full", Health: { State: "impaired", Urgency: "warn" } },
    { ...NODE, Name: "w10", Health: { State: "down", Urgency: "bad" } },
    { ...NODE, Name: "w9", Health: { State: "down", Urgency: "bad" } },
  ];
  const names = concerns({ Nodes, Services: [SERVICE] }, []).map((one) => one.Name);
  assert.deepEqual(names, ["w9", "w10", "full", "draining"]);
});

test("a muted problem does not count, and its object is not shown twice", () => {
  /** @type {(Kind: string, Name: string, MutedUntil?: string | null) => Problem} */
  const problem = (Kind, Name, MutedUntil = null) => ({
    ID: `some:${Name}`,
    Kind: "some",
    Urgency: "bad",
    Object: { Kind, Name },
    Since: null,
    Cause: "",
    Next: "",
    MutedUntil,
  });
  const all = [
    problem("service", "web", "2030-01-01T00:00:00Z"),
    problem("node", "db"),
    problem("host", "a.test"),
    problem("cluster", ""),
  ];
  const counts = ["overview", "services", "nodes", "routes"].map(
    (one) => ofSection(all, one).length,
  );
  assert.deepEqual(counts, [3, 0, 1, 1]);
  assert.deepEqual(
    all.map((one) => pathOf(one.Object).join("/")),
    ["services/web", "nodes/db", "routes", ""],
  );

  /** @type {Service[]} */
  const Services = ["web", "db"].map((Name) => ({
    ...SERVICE,
    Name,
    Health: { State: "down", Urgency: "bad" },
  }));
  const others = unlisted(concerns({ Nodes: [], Services }, []), all);
  assert.deepEqual(
    others.map((one) => one.Name),
    ["db"],
  );
});

test("a node that has not answered is unknown, and not idle", () => {
  const node = { ...NODE, NanoCpus: { Total: 4e9, Reserved: 1e9 } };
  const silent = { Total: 4, Reserved: 1, Used: null };
  const answer = { ID: "n", Cpus: silent, MemoryBytes: silent, DiskBytes: silent };
  for (const resource of RESOURCES) {
    assert.equal(load(resource, [amountOf(resource, node, undefined)]).used, undefined);
    assert.equal(load(resource, [amountOf(resource, node, answer)]).used, undefined);
  }

  const both = load("CPU", [amountOf("CPU", node, answer), { Total: 4, Reserved: 0, Used: 4 }]);
  assert.deepEqual(both, { used: 1, reserved: 0.125, total: "4 cores", isNearlyFull: true });
  assert.equal(load("CPU", [{ ...silent, Used: 0 }]).used, 0);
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

test("a length of time has two units at most", () => {
  const texts = [-3, 0.2, 59.7, 61, 3605, 90_061].map(span);
  assert.deepEqual(texts, ["0 s", "0 s", "1 min", "1 min 1 s", "1 h", "1 d 1 h"]);
});

test("sizes have three digits and a binary unit", () => {
  assert.deepEqual([0, 0.4, 1536, 1e9].map(bytes), ["0 B", "0 B", "1.5 KiB", "954 MiB"]);
});

test("many warnings take one line", () => {
  assert.deepEqual([[], ["a"], [..."abcde"]].map(abridged), ["", "a", "a; b; and 3 more"]);
});

test("a volume keeps its state if the daemon does not rate it", () => {
  const rated = stateOf({ State: "left behind", Urgency: "warn" });
  assert.deepEqual([rated.tone, rated.label], ["warn", "Left behind"]);
  const copy = stateOf({ State: "in use", Urgency: "" });
  assert.deepEqual(copy, { tone: "idle", label: "In use", reason: "" });
});
