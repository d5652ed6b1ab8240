/** @import { Node } from "../api/types" */
/** @import { Resource } from "../model/usage.js" */
import { count, counted } from "../model/format.js";
import { healthOf, urgentFirst } from "../model/health.js";
import { amountOf, load } from "../model/usage.js";
import { annotated, badge, action, link, pageHeader } from "../parts/basics.js";
import { table } from "../parts/table.js";
import { loadGauge, useUsage } from "../parts/usage.js";
import { addNode } from "./join.js";

/** @param {{nodes: Node[]}} props */
export function NodesPage({ nodes }) {
  const managers = nodes.filter((node) => node.Manager);
  const { usage, isMeasuring } = useUsage(nodes);

  /** @type {(resource: Resource) => (node: Node) => import("../parts/html.js").View} */
  const gauge = (resource) => (node) =>
    loadGauge(load(resource, [amountOf(resource, node, usage.get(node.ID))]), isMeasuring);

  return [
    pageHeader("Nodes", {
      text: `${counted(managers.length, "manager")} and ${counted(nodes.length - managers.length, "worker")}`,
      actions: action("Add a node", () => addNode(managers), "primary"),
    }),
    table({
      title: "All nodes",
      rows: urgentFirst(nodes, healthOf),
      whenEmpty: "No nodes.",
      identify: (node) => node.ID,
      search: (node) => [node.Name, node.Addr, roleName(node), healthOf(node).label],
      columns: {
        Name: (node) => annotated(link(node.Name, "nodes", node.ID), node.Addr),
        State: (node) => badge(healthOf(node)),
        Role: roleName,
        Tasks: (node) => count(node.Tasks),
        "CPU in use": gauge("CPU"),
        "Memory in use": gauge("Memory"),
        "Disk in use": gauge("Disk"),
      },
    }),
  ];
}

/** @param {Node} node */
export function roleName({ Manager }) {
  if (!Manager) return "Worker";
  return Manager.Leader ? "Manager, leader" : "Manager";
}
