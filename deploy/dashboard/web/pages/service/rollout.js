// The picture of a rollout: each task in the order of the slots, coloured by its phase.

/** @import { Phase, Service, Task, Tasks } from "../../api/types" */
import { capitalized, compareTasks, count, taskName, imageName } from "../../model/format.js";
import { isJob } from "../../model/health.js";
import { card, muted, sentence } from "../../parts/basics.js";
import { html } from "../../parts/html.js";
import { isActive } from "../../parts/tasks.js";

/** In a larger service, each task is a square without a name. */
const NAMED_TASKS = 24;

/** @type {Phase[]} */
const PHASES = ["running", "starting", "waiting", "outdated", "stopping"];

/** @param {Phase} phase */
const phaseName = (phase) => (phase === "running" ? "up to date" : phase);

/**
 * @param {Service} service
 * @param {Tasks} tasks
 */
export function rollout(service, tasks) {
  const active = tasks.Tasks.filter((task) => isActive(task.Phase));
  active.sort(compareTasks);
  if (active.length === 0) return null;

  const parts = PHASES.map((phase) => ({ phase, size: tasks.Phases[phase] ?? 0 }));
  const present = parts.filter(({ size }) => size > 0);
  const segments = present.map(
    ({ phase, size }) => html`<span key=${phase} class=${phase} style=${{ flexGrow: size }} />`,
  );
  const legend = present.map(
    ({ phase, size }) =>
      html`<span class="key ${phase}">${count(size)} ${muted(phaseName(phase))}</span>`,
  );

  const body = [
    html`<div class="progress">
      <p><strong>${headline(service)}</strong> ${muted(progress(service))}</p>
      <div class="segments">${segments}</div>
    </div>`,
    active.length <= NAMED_TASKS
      ? html`<div class="tiles">${active.map(tile)}</div>`
      : html`<div class="squares" aria-hidden="true">${active.map(square)}</div>`,
  ];
  return card("Rollout", body, legend);
}

/** @param {Service} service */
function headline(service) {
  const running = count(service.RunningTasks);
  if (isJob(service)) return `${running} running, ${count(service.CompletedTasks)} completed`;
  return `${running} of ${count(service.DesiredTasks)} running`;
}

/** @param {Service} service */
function progress({ Update }) {
  if (Update?.Hold === "canary")
    return "The canaries are running. Promote the update, or roll it back.";
  return sentence(Update?.Message ?? "");
}

/** @param {Task} task */
function tile(task) {
  return html`<div key=${task.ID} class="tile ${task.Phase}" title=${task.Error || task.Image}>
    <strong>${task.Slot > 0 ? [`#${task.Slot} `, muted(task.Node)] : task.Node}</strong>
    <small>${imageName(task.Image).split("/").at(-1)}</small>
    <small class="key">${capitalized(phaseName(task.Phase))}</small>
  </div>`;
}

/** @param {Task} task */
function square(task) {
  return html`<span class=${task.Phase} title="${taskName(task)}: ${phaseName(task.Phase)}" />`;
}
