// Makes a join token, and shows the command for the new node.

import { useState } from "preact/hooks";
import { post } from "../api/client.js";
import { button } from "../parts/basics.js";
import { ask, choice, field } from "../parts/dialog.js";
import { h, html } from "../parts/html.js";

const HOUR_NS = 3600e9;

/** @param {import("../api/types").Node[]} managers */
export function addNode(managers) {
  const reachable = managers.find((node) => node.Manager?.Reachability === "reachable");
  const address = reachable?.Manager?.Addr ?? "MANAGER:2377";

  ask({
    title: "Add a node",
    text: "A join token lets new machines into the cluster.",
    fields: [
      choice("Role", [
        ["worker", "Worker"],
        ["manager", "Manager"],
      ]),
      choice("Valid for", [
        ["1", "1 hour"],
        ["24", "1 day"],
        ["168", "1 week"],
      ]),
      field("Number of nodes", { type: "number", min: 1, defaultValue: "1" }),
    ],
    verb: "Create token",
    done: "Join token created",
    async run(value) {
      const { Token } = await post("/shoal/v1/join-tokens", {
        Role: value("Role"),
        TTL: Number(value("Valid for")) * HOUR_NS,
        Uses: Number(value("Number of nodes")),
      });
      return { view: h(JoinCommand, { command: `shoal swarm join --token ${Token} ${address}` }) };
    },
  });
}

/** @param {{command: string}} props */
function JoinCommand({ command }) {
  const [label, setLabel] = useState("Copy the command");

  function copy() {
    navigator.clipboard.writeText(command).then(
      () => setLabel("Copied"),
      () => setLabel("The browser does not allow copying"),
    );
  }

  return html`
    <p class="muted">Run this on the new machine. The token is shown only once.</p>
    <pre>${command}</pre>
    ${button(label, copy, "primary")}
  `;
}
