/** @import { ClusterEvent, Node } from "../api/types" */
/** @import { Sentence } from "../model/events.js" */
import { objectFeed, taskFeed } from "../api/events.js";
import { describeEvent } from "../model/events.js";
import { ago, empty, link, moment, pageHeader, withCode } from "../parts/basics.js";
import { html } from "../parts/html.js";
import { table } from "../parts/table.js";

const RECENT_EVENTS = 5;

/** @typedef {Sentence & {event: ClusterEvent}} Told */

/** @param {{nodes: Node[]}} props */
export function EventsPage({ nodes }) {
  const events = [...objectFeed.events.use(), ...taskFeed.events.use()];
  events.sort((a, b) => a.timeNano - b.timeNano);

  return [
    pageHeader("Events", { text: "Changes in the cluster, as they happen" }),
    table({
      title: "Latest events",
      rows: newestFirst(events, nodes),
      whenEmpty: "The manager remembers no events.",
      search: ({ kind, name, text }) => [kind, name, text],
      columns: { Event: line, Time: ({ event }) => moment(event.time * 1000) },
    }),
  ];
}

/**
 * Leaves out the events of tasks, because one rollout would fill the list.
 * @param {{nodes: Node[]}} props
 */
export function RecentEvents({ nodes }) {
  const changes = objectFeed.events.use();
  if (changes.length === 0) return empty("No recent changes.");

  return newestFirst(changes.slice(-RECENT_EVENTS), nodes).map(
    (told) => html`<div class="change">${line(told)}${ago(told.event.time * 1000)}</div>`,
  );
}

/** @type {(events: ClusterEvent[], nodes: Node[]) => Told[]} */
function newestFirst(events, nodes) {
  const names = new Map(nodes.map((node) => [node.ID, node.Name]));
  const nodeName = (/** @type {string} */ id) => names.get(id);
  return events.map((event) => ({ event, ...describeEvent(event, nodeName) })).reverse();
}

/** @param {Told} told */
function line({ event, kind, name, text, tone }) {
  return html`<p class="event key ${tone}">${kind} ${subject(event, name)} ${withCode(text)}</p>`;
}

/** @type {(event: ClusterEvent, name: string) => import("../parts/html.js").View} */
function subject({ Type, Action, Actor }, name) {
  if (Actor.Attributes.service) return link(name, "services", Actor.Attributes.service);

  const hasPage = ["node", "service", "volume"].includes(Type) && Action !== "remove";
  return hasPage ? link(name, `${Type}s`, Actor.ID) : html`<strong>${name}</strong>`;
}
