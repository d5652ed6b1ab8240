// Copies the pinned libraries and their licences from node_modules to web/vendor, unchanged.
// With --check, it fails if the folder differs from that.

import assert from "node:assert/strict";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { basename } from "node:path";

const LIBRARIES = {
  "@xterm/addon-fit": ["lib/addon-fit.mjs"],
  "@xterm/xterm": ["lib/xterm.mjs", "css/xterm.css"],
  htm: ["dist/htm.mjs"],
  preact: ["dist/preact.mjs", "hooks/dist/hooks.mjs"],
  uplot: ["dist/uPlot.esm.js", "dist/uPlot.min.css"],
};

/** @type {Map<string, string>} */
const wanted = new Map();
const licences = [];
for (const [library, paths] of Object.entries(LIBRARIES)) {
  /** @param {string} path */
  const read = (path) => readFileSync(`node_modules/${library}/${path}`, "utf8");

  for (const path of paths) wanted.set(basename(path), read(path));
  licences.push(`== ${library} ${JSON.parse(read("package.json")).version}\n\n${read("LICENSE")}`);
}
wanted.set("LICENSES.txt", licences.join("\n\n"));

for (const [name, content] of wanted) {
  const path = `web/vendor/${name}`;
  if (!process.argv.includes("--check")) writeFileSync(path, content);
  assert(readFileSync(path, "utf8") === content, `${path} is not the pinned file: run vendor.js`);
}
assert.deepEqual(readdirSync("web/vendor").sort(), [...wanted.keys()].sort());
