// Moves a volume, and saves it.

/** @import { BackupEvent, Node, Volume } from "../../api/types" */
import { runBackup } from "../../api/backup.js";
import { post } from "../../api/client.js";
import { compareNames } from "../../model/format.js";
import { action, notice } from "../../parts/basics.js";
import { ask, choice } from "../../parts/dialog.js";
import { h, html } from "../../parts/html.js";
import { Shared } from "../../shared.js";
import { progress } from "../volumes.js";

/** @type {(volume: Volume, nodes: Node[]) => import("../../parts/html.js").View} */
export function volumeActions(volume, nodes) {
  if (volume.Kind === "bind") return null;
  return [
    volume.Move
      ? action("Cancel the move", () => cancelMove(volume))
      : action("Move", () => move(volume, nodes)),
    volume.Services.length > 0 && action("Back up now", () => backUp(volume)),
  ];
}

/** @type {(volume: Volume, verb: string, query?: Record<string, string>) => Promise<null>} */
async function change({ Name, NodeID }, verb, query) {
  const parameters = new URLSearchParams({ node: NodeID, ...query });
  await post(`/shoal/v1/volumes/${encodeURIComponent(Name)}/${verb}?${parameters}`);
  return null;
}

/** @type {(volume: Volume, nodes: Node[]) => void} */
function move(volume, nodes) {
  const targets = nodes
    .filter((one) => one.ID !== volume.NodeID)
    .filter((one) => one.State === "ready" && one.Availability === "active")
    .sort((a, b) => compareNames(a.Name, b.Name));
  const hasCopy = (/** @type {Node} */ node) =>
    volume.Standbys.some((one) => one.Node === node.Name);

  ask({
    title: `Move ${volume.Name}`,
    text: "The data is copied while its tasks run. Then they stop for the last pass, and start on the new node. Their other volumes move along.",
    fields:
      targets.length > 0
        ? choice(
            "Target",
            targets.map((one) => [one.ID, hasCopy(one) ? `${one.Name} (has a copy)` : one.Name]),
          )
        : notice("idle", "No other node is ready and active."),
    verb: "Move",
    done: `Moving ${volume.Name}`,
    async run(value) {
      if (targets.length === 0) throw new Error("No other node is ready and active.");
      return change(volume, "move", { to: value("Target") });
    },
  });
}

/** @param {Volume} volume */
function cancelMove(volume) {
  ask({
    title: `Cancel the move of ${volume.Name}`,
    text: `The volume and its tasks stay on ${volume.Node}.`,
    verb: "Cancel the move",
    done: `Cancelled the move of ${volume.Name}`,
    run: () => change(volume, "cancel"),
  });
}

/** @param {Volume} volume */
function backUp({ Name, Services }) {
  const step = new Shared(/** @type {BackupEvent | null} */ (null));

  ask({
    title: `Back up ${Name}`,
    text: "All volumes of the service are saved, and their standby copies are updated. Its tasks pause for a moment. Keep this tab open until the end.",
    fields: [
      choice(
        "Service",
        Services.map((service) => [service, service]),
      ),
      h(Step, { step }),
    ],
    verb: "Back up",
    done: `Backed up ${Name}`,
    async run(value) {
      const running = runBackup(value("Service"), (event) => step.set(event));
      const results = await running.finally(() => step.set(null));
      return { view: results.map((text) => html`<p>${text}</p>`) };
    },
  });
}

/** @param {{step: Shared<BackupEvent | null>}} props */
function Step({ step }) {
  const event = step.use();
  return event && html`<div class="muted">${progress({ Message: event.Step, Move: event })}</div>`;
}
