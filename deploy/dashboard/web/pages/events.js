/** @import { ClusterEvent } from "../api/types" */
import { objectFeed, taskFeed } from "../api/events.js";
import { describeAttributes } from "../model/changes.js";
import { capitalized } from "../model/format.js";
import { ago, empty, link, moment, muted, pageHeader } from "../parts/basics.js";
import { html } from "../parts/html.js";
import { table } from "../parts/table.js";

const RECENT_EVENTS = 5;

/** @type {Record<string, string>} */
const PAST_TENSES = {
  create: "created",
  update: "updated",
  remove: "removed",
  issue: "issued",
  fail: "failed",
  "move-start": "began to move",
  move: "moved",
  "move-fail": "failed to move",
};

export function EventsPage() {
  const events = [...objectFeed.events.use(), ...taskFeed.events.use()];

  return [
    pageHeader("Events", { text: "Changes in the cluster, as they happen" }),
    table({
      title: "Latest events",
      rows: events.sort((a, b) => a.timeNano - b.timeNano).reverse(),
      whenEmpty: "The manager remembers no events.",
      search: (event) => [happening(event), ...Object.values(event.Actor.Attributes)],
      columns: {
        Time: (event) => moment(event.time * 1000),
        Object: subject,
        Event: (event) =>
          html`<span class="key ${tone(event)}">${capitalized(happening(event))}</span>`,
        Details: (event) => muted(describeAttributes(event.Actor.Attributes)),
      },
    }),
  ];
}

/** Leaves out the events of tasks, because one rollout would fill the list. */
export function RecentEvents() {
  const changes = objectFeed.events.use();
  if (changes.length === 0) return empty("No recent changes.");

  return changes.slice(-RECENT_EVENTS).reverse().map(change);
}

/** @param {ClusterEvent} event */
function change(event) {
  return html`<div class="change">
    <p>
      ${subject(event)} ${muted(describeAttributes(event.Actor.Attributes) || happening(event))}
    </p>
    ${ago(event.time * 1000)}
  </div>`;
}

/** @param {ClusterEvent} event */
const happening = ({ Type, Action }) => `${Type} ${PAST_TENSES[Action] ?? Action}`;

/** @param {ClusterEvent} event */
function subject({ Type, Action, Actor }) {
  const name = Actor.Attributes.name?.replace(`.${Actor.ID}`, "") || Actor.ID.slice(0, 12);
  if (Actor.Attributes.service) return link(name, "services", Actor.Attributes.service);

  const hasPage = ["node", "service"].includes(Type) && Action !== "remove";
  return hasPage ? link(name, `${Type}s`, Actor.ID) : name;
}

/** @param {ClusterEvent} event */
function tone({ Action, Actor }) {
  const state = Actor.Attributes["state.new"] ?? Actor.Attributes["jobstate.new"] ?? Action;
  if (["fail", "failed", "rejected", "down", "vulnerable", "move-fail"].includes(state))
    return "bad";
  return state === "running" ? "good" : "idle";
}
