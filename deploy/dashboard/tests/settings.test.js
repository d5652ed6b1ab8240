import assert from "node:assert/strict";
import { test } from "node:test";
import { amounts, authorName, difference } from "../web/model/settings.js";

/** @type {(field: string, old: string, value: string, removed?: string[], added?: string[]) => string} */
function shown(Field, Old, New, Removed = [], Added = []) {
  const { field, removed, added } = difference({ Field, Old, New, Removed, Added });
  return [field, ...removed.map((one) => `-${one}`), ...added.map((one) => `+${one}`)].join(" ");
}

test("a difference has units, and no line for an absent value", () => {
  const limit = "Resources.Limits.MemoryBytes";
  assert.equal(shown(limit, "none", "67108864"), "Memory limit +64 MiB");
  assert.equal(shown("ForceUpdate", "0", "1"), "Restart");
});

test("a list shows the items that differ, and a command all", () => {
  assert.equal(shown("Env", '["A=1","B=1"]', '["A=1"]', ["B=1"]), "Environment -B=1");
  assert.equal(shown("Args", '["a","b"]', '["a"]', ["b"]), 'Args -["a","b"] +["a"]');
});

test("a short form never hides the change", () => {
  const secret = (SecretName = "", Mode = 0) => JSON.stringify({ SecretName, File: { Mode } });
  assert.equal(shown("Secrets", "", "", [secret("a")], [secret("b")]), "Secrets -a +b");
  assert.match(shown("Secrets", "", "", [secret("a")], [secret("a", 256)]), /"Mode":256/);
  assert.match(shown("Resources.Limits.MemoryBytes", "1000000000", "1000000001"), /\+1000000001/);
});

test("limits name only the amounts that are set", () => {
  assert.equal(amounts(undefined), "");
  assert.equal(amounts({ NanoCPUs: 5e8, MemoryBytes: 1 << 20 }), "0.5 cores, 1 MiB of memory");
});

test("a revision may have no author", () => {
  const names = [undefined, "", "node:manager", "ann"].map((Author) => authorName({ Author }));
  assert.deepEqual(names, ["Unknown", "Unknown", "Automatic", "ann"]);
  assert.equal(authorName({ Author: "unix:0", ClaimedAuthor: "bo@desk" }), "bo@desk (claimed)");
});
