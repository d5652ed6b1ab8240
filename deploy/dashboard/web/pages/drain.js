// The dialog that drains a node, and the progress of the drain.

/** @import { Node, Volume } from "../api/types" */
import { post } from "../api/client.js";
import { COSTLY_PAUSE_MS, useProgress, useResource } from "../api/resource.js";
import { bytes, counted } from "../model/format.js";
import { loaded, muted, notice } from "../parts/basics.js";
import { ask, choice, field } from "../parts/dialog.js";
import { h } from "../parts/html.js";
import { table } from "../parts/table.js";
import { label, progress } from "./volumes.js";

/** @param {Node} node */
export function drain({ ID, Name, Tasks }) {
  ask({
    title: `Drain ${Name}`,
    text: `The node hands over ${counted(Tasks, "task")} and takes no new ones. Tasks that remain at the deadline are stopped.`,
    fields: [
      field("Deadline", {
        required: false,
        placeholder: "The cluster's default, or a time such as 5m",
      }),
      h(Outlook, { id: ID }),
    ],
    verb: "Drain",
    done: `Draining ${Name}`,
    run(value) {
      const query = new URLSearchParams();
      if (value("Deadline")) query.set("deadline", value("Deadline"));
      if (value("Volumes") === "keep") query.set("keep-volumes", "1");
      return post(`/shoal/v1/nodes/${ID}/drain?${query}`);
    },
  });
}

/** @param {{id: string}} props */
function Outlook({ id }) {
  const { data, error } = useResource("/shoal/v1/nodes/*/volumes", id, COSTLY_PAUSE_MS);
  if (!data && error) return notice("warn", `The data in volumes may stay on the node: ${error}`);
  if (!data) return muted("Looking for volumes…");
  if (data.length === 0) return null;

  return [
    choice("Volumes", [
      ["move", "Move them with their tasks"],
      ["keep", "Keep them, and stop their tasks (for a reboot)"],
    ]),
    data.map(({ Volume, Obstacle }) =>
      notice(Obstacle ? "warn" : "idle", `${subject(Volume)} ${Obstacle || "can move"}.`),
    ),
    muted("Only a deadline that a user has set stops a task whose volume has yet to follow."),
  ];
}

/** @param {Volume} volume */
function subject(volume) {
  const { SizeBytes, Services } = volume;
  const size = SizeBytes === null ? "" : ` (${bytes(SizeBytes)})`;
  return `Volume ${label(volume)}${size} of ${Services.join(", ")}`;
}

/** @param {{node: Node}} props */
export function DrainProgress({ node }) {
  const status = useResource("/shoal/v1/nodes/*/drain", node.ID);
  useProgress(status.data?.Volumes.some((volume) => !volume.MoveError || volume.Move));

  return loaded(status, ({ Tasks, Volumes, Deadline }) => {
    // A daemon of release 0.5 repeats the volumes as tasks.
    const ids = new Set(Volumes.map((one) => one.ID));
    const tasks = Tasks.filter((task) => !ids.has(task.ID));
    const rows = [...Volumes.map((one) => ({ ...one, Name: `Volume ${label(one)}` })), ...tasks];
    if (rows.length === 0) return null;

    return table({
      title: "Drain",
      rows,
      whenEmpty: "",
      aside: Deadline && muted(`Deadline: ${new Date(Deadline).toLocaleString()}`),
      columns: { Name: (row) => row.Name, Progress: progress },
    });
  });
}
