// One node, with its use of resources and its tasks.

/** @import { Node } from "../api/types" */
import { edit } from "../api/client.js";
import { COSTLY_PAUSE_MS, useResource } from "../api/resource.js";
import { capitalized } from "../model/format.js";
import { healthOf, isProblem } from "../model/health.js";
import { RESOURCES, amountOf, load, quantity } from "../model/usage.js";
import {
  ago,
  badge,
  action,
  card,
  facts,
  labels,
  link,
  loaded,
  notice,
  pageHeader,
} from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { h, html } from "../parts/html.js";
import { TaskTable } from "../parts/tasks.js";
import { loadFigure } from "../parts/usage.js";
import { DrainProgress, drain } from "./drain.js";
import { roleName } from "./nodes.js";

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
        node.Availability !== "drain" && action("Drain", () => drain(node)),
        node.Availability !== "active" && action("Activate", () => activate(node), "primary"),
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
  const { data, error } = useResource("/shoal/v1/nodes/*/usage", node.ID, COSTLY_PAUSE_MS);
  const usage = error ? undefined : data;
  const figures = RESOURCES.map((resource) => {
    const amount = amountOf(resource, node, usage);
    const free = typeof amount.Used === "number" && Math.max(amount.Total - amount.Used, 0);
    const note = free !== false && html`<small>${quantity(resource, free)} free</small>`;
    return loadFigure(resource, load(resource, [amount]), !data && !error, note);
  });

  return [notice("warn", error ?? data?.Error), html`<div class="figures wide">${figures}</div>`];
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
