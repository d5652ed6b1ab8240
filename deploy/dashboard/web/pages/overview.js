// The first page: problems, then the size and the load of the cluster.

/** @import { Resource } from "../api/resource.js" */
/** @import { Node, Problem, Summary } from "../api/types" */
/** @import { Concern } from "../model/health.js" */
import { useResource } from "../api/resource.js";
import { capitalized, count, counted, sum } from "../model/format.js";
import { concerns, healthOf, isJob, isProblem, urgentFirst } from "../model/health.js";
import { unlisted, unmuted } from "../model/problems.js";
import { RESOURCES, amountOf, load } from "../model/usage.js";
import {
  badge,
  bar,
  card,
  figure,
  href,
  link,
  muted,
  notice,
  pageHeader,
  sentence,
} from "../parts/basics.js";
import { h, html } from "../parts/html.js";
import { list } from "../parts/list.js";
import { loadFigure, useUsage } from "../parts/usage.js";
import { RecentEvents } from "./events.js";
import { BackupCard, TrafficCard } from "./overview/cards.js";
import { problemList, verdict } from "./problems.js";

/** In a larger cluster, each node is a square without a name. */
const NAMED_NODES = 18;

/**
 * `linked` is the ID of the problem to which a notification has led; it may be empty.
 * @param {{name: string, summary: Summary, problems: Resource<Problem[]>, linked: string, isAdmin: boolean}} props
 */
export function OverviewPage({ name, summary, problems, linked, isAdmin }) {
  const { Nodes, Services } = summary;
  const stacks = useResource("/shoal/v1/stacks");
  const listed = problems.data ?? [];
  const others =
    problems.data || problems.error ? unlisted(concerns(summary, stacks.data ?? []), listed) : [];
  const waiting = others.filter((one) => isProblem(one.health));
  const changing = others.filter((one) => !isProblem(one.health));
  const silenced = listed.filter((problem) => problem.MutedUntil);
  const named = listed.filter((problem) => problem.ID === linked);
  const text = `${name && `${name} · `}${counted(Services.length, "service")} on ${counted(Nodes.length, "node")}`;

  return html`
    ${pageHeader("Overview", { text })} ${verdict(problems)}
    ${linked && problems.data && named.length === 0 && notice("good", `The problem ${linked} has ended.`)}
    ${problemList("From your notification", named, isAdmin)}
    ${problemList(
      "Problems",
      unmuted(listed).filter((problem) => problem.ID !== linked),
      isAdmin,
    )}
    ${list({ title: "Worth a look", items: waiting, show: concern })}
    ${list({ title: "In progress", items: changing, show: concern })}
    <div class="figures">${counts(summary)}${h(Loads, { nodes: Nodes })}</div>
    <div class="columns">
      ${h(TrafficCard, null)}${h(BackupCard, null)}
      ${card("Nodes", nodeMap(Nodes), link("All nodes", "nodes"))}
      ${card("Recent changes", h(RecentEvents, { nodes: Nodes }), link("All events", "events"))}
    </div>
    ${problemList("Muted problems", silenced, isAdmin)}
  `;
}

/** @param {Concern} item */
function concern({ kind, id, Name, health }) {
  return html`<a key="${kind}/${id}" class="concern" href=${href(`${kind}s`, id)}>
    <span>${badge(health)}</span>
    <span>${muted(capitalized(kind))} <strong>${Name}</strong></span>
    <span>${sentence(health.reason)}</span>
  </a>`;
}

/** @param {Summary} summary */
function counts({ Nodes, Services }) {
  const ready = Nodes.filter((node) => node.State === "ready");
  const lasting = Services.filter((service) => !isJob(service));
  // The extra task of one service's update must not hide the missing task of another service.
  const running = sum(lasting.map((one) => Math.min(one.RunningTasks, one.DesiredTasks)));

  return [
    completeness("Nodes ready", ready.length, Nodes.length),
    completeness("Tasks running", running, sum(lasting.map((one) => one.DesiredTasks))),
  ];
}

/**
 * @param {string} title
 * @param {number} part
 * @param {number} total
 */
function completeness(title, part, total) {
  const tone = part < total ? "warn" : "good";
  return figure(title, count(part), `of ${count(total)}`, bar(part, total, tone));
}

/**
 * Sums the nodes that can run tasks. A sum can hide one full node, so the figures name such nodes.
 * @param {{nodes: Node[]}} props
 */
function Loads({ nodes }) {
  const { usage, isMeasuring } = useUsage(nodes);
  const usable = nodes.filter((node) => node.State === "ready" && node.Availability !== "drain");

  return RESOURCES.map((resource) => {
    const amounts = usable.map((node) => amountOf(resource, node, usage.get(node.ID)));
    const each = amounts.map((amount) => load(resource, [amount]));
    const full = each.filter((one) => one.isNearlyFull).length;
    const unknown = isMeasuring ? 0 : each.filter((one) => one.used === undefined).length;

    return loadFigure(resource, load(resource, amounts), isMeasuring, [
      full > 0 &&
        html`<small class="key warn"
          >${link(`${counted(full, "node")} nearly full`, "nodes")}</small
        >`,
      unknown > 0 && html`<small class="key idle">${counted(unknown, "node")} unknown</small>`,
    ]);
  });
}

/** @param {Node[]} nodes */
function nodeMap(nodes) {
  const sorted = urgentFirst(nodes, healthOf);
  if (nodes.length <= NAMED_NODES) return html`<div class="tiles">${sorted.map(nodeTile)}</div>`;

  // A keyboard or a screen reader gets through the table of nodes faster.
  return html`<div class="squares" aria-hidden="true">${sorted.map(nodeSquare)}</div>`;
}

/** @param {Node} node */
function nodeTile(node) {
  const { tone, label } = healthOf(node);
  return html`<a key=${node.ID} class="tile ${tone}" href=${href("nodes", node.ID)}>
    <strong>${node.Name}</strong>
    <small>${node.Manager ? "Manager" : "Worker"} · ${counted(node.Tasks, "task")}</small>
    <small class="key">${label}</small>
  </a>`;
}

/** @param {Node} node */
function nodeSquare(node) {
  const { tone, label } = healthOf(node);
  return html`<a
    class=${tone}
    href=${href("nodes", node.ID)}
    title="${node.Name}: ${label}"
    tabindex="-1"
  />`;
}
