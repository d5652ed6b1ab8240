// The first page: problems, then the size and the load of the cluster.

/** @import { Node, Summary } from "../api/types" */
/** @import { Concern } from "../model/health.js" */
import { useState } from "preact/hooks";
import { useResource } from "../api/resource.js";
import { bytes, cores, count, counted, sum } from "../model/format.js";
import { concerns, healthOf, isJob, isProblem, urgentFirst } from "../model/health.js";
import {
  badge,
  bar,
  button,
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
import { RecentEvents } from "./events.js";

const FIRST_CONCERNS = 6;
/** In a larger cluster, each node is a square without a name. */
const NAMED_NODES = 18;

/** @param {{summary: Summary}} props */
export function OverviewPage({ summary }) {
  const { Nodes, Services } = summary;
  const stacks = useResource("/shoal/v1/stacks");
  const all = concerns(summary, stacks.data ?? []);
  const problems = all.filter((one) => isProblem(one.health));
  const changes = all.filter((one) => !isProblem(one.health));
  const isRated = Nodes.every((node) => node.Health);
  const text = `${counted(Services.length, "service")} on ${counted(Nodes.length, "node")}`;

  return html`
    ${pageHeader("Overview", { text })}
    ${!isRated && notice("warn", "This daemon is too old to report health: upgrade it.")}
    ${isRated && problems.length === 0 && notice("good", "Nothing needs your attention.")}
    ${h(Concerns, { title: "Needs attention", items: problems })}
    ${h(Concerns, { title: "In progress", items: changes })}
    <div class="figures">${figures(summary)}</div>
    <div class="columns">
      ${card("Nodes", nodeMap(Nodes), link("All nodes", "nodes"))}
      ${card("Recent changes", h(RecentEvents, null), link("All events", "events"))}
    </div>
  `;
}

/** @param {{title: string, items: Concern[]}} props */
function Concerns({ title, items }) {
  const [showsAll, setShowsAll] = useState(false);
  if (items.length === 0) return null;

  const shown = showsAll ? items : items.slice(0, FIRST_CONCERNS);
  const label = showsAll ? "Show fewer" : `Show all ${count(items.length)}`;
  const toggle = button(label, () => setShowsAll(!showsAll), "small");
  return card(title, shown.map(concern), items.length > FIRST_CONCERNS && toggle);
}

/** @param {Concern} item */
function concern({ kind, id, Name, health }) {
  return html`<a key="${kind}/${id}" class="concern" href=${href(`${kind}s`, id)}>
    <span>${badge(health)}</span>
    <span><strong>${Name}</strong> ${muted(kind)}</span>
    <span>${sentence(health.reason)}</span>
  </a>`;
}

/** @param {Summary} summary */
function figures({ Nodes, Services }) {
  const ready = Nodes.filter((node) => node.State === "ready");
  const usable = ready.filter((node) => node.Availability !== "drain");
  const lasting = Services.filter((service) => !isJob(service));
  // The extra task of one service's update must not hide the missing task of another service.
  const running = sum(lasting.map((one) => Math.min(one.RunningTasks, one.DesiredTasks)));

  return [
    completeness("Nodes ready", ready.length, Nodes.length),
    completeness("Tasks running", running, sum(lasting.map((one) => one.DesiredTasks))),
    reserved(
      "CPU reserved",
      usable.map((node) => node.NanoCpus),
      (nanos) => cores(nanos / 1e9),
    ),
    reserved(
      "Memory reserved",
      usable.map((node) => node.MemoryBytes),
      bytes,
    ),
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
 * @param {string} title
 * @param {import("../api/types").Amount[]} amounts
 * @param {(value: number) => string} format
 */
function reserved(title, amounts, format) {
  const part = sum(amounts.map((amount) => amount.Reserved));
  const total = sum(amounts.map((amount) => amount.Total));
  const share = `${Math.round((100 * part) / (total || 1))}%`;
  return figure(title, share, `of ${format(total)}`, bar(part, total));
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
