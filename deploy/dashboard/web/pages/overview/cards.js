// The overview's cards about requests and backups.

/** @import { Traffic, Volume } from "../../api/types" */
import { COSTLY_PAUSE_MS, useResource } from "../../api/resource.js";
import { compareNames, duration, perSecond } from "../../model/format.js";
import { stateOf, urgentFirst } from "../../model/health.js";
import { ago, href, link, muted } from "../../parts/basics.js";
import { html } from "../../parts/html.js";
import { list } from "../../parts/list.js";

/** Shows nothing without routes. */
export function TrafficCard() {
  const { data } = useResource("/shoal/v1/usage/tasks?only-requests=1", "", COSTLY_PAUSE_MS, 0);
  const items = [...(data?.Services ?? [])].sort(
    (a, b) =>
      b.Requests.ErrorsPerSecond - a.Requests.ErrorsPerSecond ||
      b.Requests.PerSecond - a.Requests.PerSecond ||
      compareNames(a.Name, b.Name),
  );
  return list({ title: "Traffic", items, show: traffic, aside: link("All routes", "routes") });
}

/** @param {Traffic} service */
function traffic({ Name, Requests: { PerSecond, ErrorsPerSecond, P95Seconds } }) {
  return html`<a key=${Name} class="line" href=${href("services", Name)}>
    <strong>${Name}</strong>
    ${ErrorsPerSecond > 0 && html`<span class="error">${perSecond(ErrorsPerSecond)} errors</span>`}
    ${P95Seconds !== null && muted(`p95 ${duration(P95Seconds)}`)}
    <span>${PerSecond > 0 ? perSecond(PerSecond) : muted("No requests")}</span>
  </a>`;
}

/** Shows nothing without volumes. The oldest backups come first. */
export function BackupCard() {
  const { data } = useResource("/shoal/v1/volumes", "", COSTLY_PAUSE_MS);
  const oldest = [...(data ?? [])].sort((a, b) => a.BackedUpAt.localeCompare(b.BackedUpAt));
  const items = urgentFirst(oldest, stateOf);
  return list({
    title: "Last backups",
    items,
    show: backup,
    aside: link("All volumes", "volumes"),
  });
}

/** @param {Volume} volume */
function backup({ ID, Name, Node, BackedUpAt }) {
  return html`<a key=${ID} class="line" href=${href("volumes", Name, ID)}>
    <strong>${Name} ${muted(`on ${Node}`)}</strong>
    ${BackedUpAt ? ago(BackedUpAt) : html`<span class="key warn">Never</span>`}
  </a>`;
}
