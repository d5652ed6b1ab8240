// One node, with its use of resources and its tasks.

/** @import { Amount, Node } from "../api/types" */
import { edit } from "../api/client.js";
import { COSTLY_PAUSE_MS, useResource } from "../api/resource.js";
import { bytes, capitalized, cores } from "../model/format.js";
import { healthOf, isProblem } from "../model/health.js";
import {
  ago,
  badge,
  bar,
  button,
  card,
  facts,
  figure,
  labels,
  link,
  loaded,
  notice,
  pageHeader,
} from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { h, html } from "../parts/html.js";
import { TaskTable } from "../parts/tasks.js";
import { DrainProgress, drain } from "./drain.js";
import { roleName } from "./nodes.js";

const NEARLY_FULL = 0.85;

/** @param {{node: Node}} props */
export function NodePage({ node }) {
  const tasks = useResource("/shoal/v1/nodes/*/tasks", node.ID);
  const health = healthOf(node);

  return [
    pageHeader(node.Name, {
      parent: link("Nodes", "nodes"),
      status: badge(health),
      text: [roleName(node), node.Addr].filter(Boolean).join(" · "),
      actions: [
        node.Availability !== "drain" && button("Drain", () => drain(node)),
        node.Availability !== "active" && button("Activate", () => activate(node), "primary"),
      ],
    }),
    isProblem(health) && notice(health.tone, health.reason),
    node.Availability === "drain" && h(DrainProgress, { node }),
    node.State === "ready" && h(Usage, { node }),
    loaded(tasks, (data) => h(TaskTable, { tasks: data, of: "node" })),
    card("Details", h(Details, { node })),
  ];
}

/** @param {Node} node */
function activate({ ID, Name }) {
  ask({
    title: `Activate ${Name}`,
    text: "The node takes new tasks again.",
    verb: "Activate",
    done: `Activated ${Name}`,
    run: () => edit({ Activate: { Node: ID } }),
  });
}

/** @param {{node: Node}} props */
function Usage({ node }) {
  return loaded(useResource("/shoal/v1/nodes/*/usage", node.ID, COSTLY_PAUSE_MS), (usage) => [
    notice("warn", usage.Error),
    html`<div class="figures wide">
      ${[used("CPU", usage.Cpus, cores), used("Memory", usage.MemoryBytes, bytes), used("Disk", usage.DiskBytes, bytes)]}
    </div>`,
  ]);
}

/**
 * @param {string} name
 * @param {Amount} amount
 * @param {(value: number) => string} format
 */
function used(name, { Used, Reserved, Total }, format) {
  const value = typeof Used === "number" ? format(Used) : "–";
  return figure(`${name} in use`, value, `of ${format(Total)}`, [
    bar(Used ?? 0, Total, (Used ?? 0) > NEARLY_FULL * Total ? "warn" : undefined),
    Reserved > 0 && html`<small>${format(Reserved)} reserved</small>`,
  ]);
}

/** @param {{node: Node}} props */
function Details({ node }) {
  return loaded(
    useResource("/nodes/*", node.ID),
    ({ Spec, Description: { Platform, Engine }, CreatedAt }) =>
      facts({
        ID: html`<code>${node.ID}</code>`,
        Availability: capitalized(node.Availability),
        Platform: Platform?.OS && `${Platform.OS}/${Platform.Architecture}`,
        Engine: Engine?.EngineVersion,
        Labels: labels(Spec.Labels),
        Joined: ago(CreatedAt),
      }),
  );
}
