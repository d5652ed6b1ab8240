/** @import { Amount, Node } from "../api/types" */
import { bytes, cores, count, counted } from "../model/format.js";
import { healthOf, urgentFirst } from "../model/health.js";
import { badge, bar, button, link, muted, pageHeader } from "../parts/basics.js";
import { html } from "../parts/html.js";
import { table } from "../parts/table.js";
import { addNode } from "./join.js";

/** @param {Node[]} nodes */
export function nodesPage(nodes) {
  const managers = nodes.filter((node) => node.Manager);

  return [
    pageHeader("Nodes", {
      text: `${counted(managers.length, "manager")} and ${counted(nodes.length - managers.length, "worker")}`,
      actions: button("Add a node", () => addNode(managers), "primary"),
    }),
    table({
      title: "All nodes",
      wideOnly: ["Address", "CPU reserved", "Memory reserved"],
      rows: urgentFirst(nodes, healthOf),
      whenEmpty: "No nodes.",
      identify: (node) => node.ID,
      search: (node) => [node.Name, node.Addr, roleName(node), healthOf(node).label],
      columns: {
        Name: (node) => link(node.Name, "nodes", node.ID),
        State: (node) => badge(healthOf(node)),
        Role: roleName,
        Address: (node) => html`<code>${node.Addr}</code>`,
        Tasks: (node) => count(node.Tasks),
        "CPU reserved": ({ NanoCpus }) => gauge(NanoCpus, cores(NanoCpus.Total / 1e9)),
        "Memory reserved": ({ MemoryBytes }) => gauge(MemoryBytes, bytes(MemoryBytes.Total)),
      },
    }),
  ];
}

/** @param {Node} node */
export function roleName({ Manager }) {
  if (!Manager) return "Worker";
  return Manager.Leader ? "Manager, leader" : "Manager";
}

/**
 * @param {Amount} amount
 * @param {string} total
 */
function gauge({ Reserved, Total }, total) {
  const share = Math.round((100 * Reserved) / (Total || 1));
  return html`<span class="gauge">${bar(Reserved, Total)}${share}% ${muted(`of ${total}`)}</span>`;
}
