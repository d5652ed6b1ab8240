// The table of the tasks of a service or node.

/** @import { Task, Tasks } from "../api/types" */
import { useState } from "preact/hooks";
import { capitalized, compareTasks, count, sum, taskName } from "../model/format.js";
import { ago, annotated, badge, image, link, muted } from "./basics.js";
import { html } from "./html.js";
import { table } from "./table.js";

/** @param {string} phase */
export const isActive = (phase) => !["lost", "failed", "ended"].includes(phase);

/** @param {Task} task */
function stateOf({ Phase, State }) {
  return { tone: Phase, label: capitalized(Phase === "ended" ? State : Phase) };
}

/** @param {{tasks: Tasks, of: "service" | "node"}} props */
export function TaskTable({ tasks, of }) {
  const [showsEnded, setShowsEnded] = useState(!Object.keys(tasks.Phases).some(isActive));
  const rows = tasks.Tasks.filter((task) => showsEnded || isActive(task.Phase));
  const total = sum(Object.values(tasks.Phases));

  return table({
    title: "Tasks",
    wideOnly: ["ID", "Changed"],
    rows: rows.sort(compareTasks),
    whenEmpty: "No tasks run here.",
    identify: (task) => task.ID,
    search: (task) => [taskName(task), task.ID, task.Node, task.Image, stateOf(task).label],
    aside: [
      total > tasks.Tasks.length && muted(`First ${count(tasks.Tasks.length)} of ${count(total)}`),
      html`<label class="row muted"
        ><input
          type="checkbox"
          checked=${showsEnded}
          onChange=${() => setShowsEnded(!showsEnded)}
        />Show ended</label
      >`,
    ],
    columns: {
      Task: (task) =>
        of === "node" ? link(taskName(task), "services", task.Service) : taskName(task),
      State: (task) => annotated(badge(stateOf(task)), task.Error),
      ...(of === "service" && {
        Node: (task) => task.NodeID && link(task.Node, "nodes", task.NodeID),
      }),
      Image: (task) => image(task.Image),
      ID: (task) => html`<code class="muted">${task.ID.slice(0, 12)}</code>`,
      Changed: (task) => ago(task.Since),
    },
  });
}
