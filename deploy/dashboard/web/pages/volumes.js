// The volumes and bound paths of all nodes.

/** @import { Progress, Volume } from "../api/types" */
/** @import { View } from "../parts/html.js" */
import { COSTLY_PAUSE_MS, useResource } from "../api/resource.js";
import { bytes } from "../model/format.js";
import { stateOf, urgentFirst } from "../model/health.js";
import {
  ago,
  annotated,
  badge,
  bar,
  link,
  loaded,
  muted,
  pageHeader,
  sentence,
} from "../parts/basics.js";
import { html } from "../parts/html.js";
import { table } from "../parts/table.js";

export function VolumesPage() {
  const volumes = useResource("/shoal/v1/volumes?size=1", "", COSTLY_PAUSE_MS);
  return [
    pageHeader("Volumes", { text: "Volumes and bound paths on the disks of the nodes" }),
    loaded(volumes, (all) => volumeTable("All volumes", all)),
  ];
}

/** @type {(title: string, volumes: Volume[]) => View} */
export function volumeTable(title, volumes) {
  return table({
    title,
    rows: urgentFirst(volumes, stateOf),
    whenEmpty: "No node has a named volume.",
    identify: (volume) => volume.ID,
    search: (volume) => [label(volume), volume.Node, volume.State, ...volume.Services],
    columns: {
      Name: (volume) => link(label(volume), "volumes", volume.Name, volume.ID),
      State: (volume) => annotated(badge(stateOf(volume)), volume.Message && progress(volume)),
      Node: (volume) => link(volume.Node, "nodes", volume.NodeID),
      Size: ({ SizeBytes }) => (SizeBytes === null ? "–" : bytes(SizeBytes)),
      "Used by": users,
      "Standby copies": copies,
      "Last backup": ({ BackedUpAt }) => (BackedUpAt ? ago(BackedUpAt) : muted("None")),
    },
  });
}

/** @param {Volume} volume */
export function label({ Name, Kind, Path }) {
  if (Kind === "unnamed") return `${Name.slice(0, 12)} (unnamed, at ${Path})`;
  return Kind === "bind" ? `${Name} (bound path)` : Name;
}

/** @param {Volume} volume */
export const users = ({ Services }) =>
  Services.map((name, index) => [index > 0 && ", ", link(name, "services", name)]);

/** @param {Volume} volume */
function copies({ Standbys }) {
  if (Standbys.length === 0) return muted("None");
  return Standbys.map(
    ({ Node, CopiedAt }) => html`<p>On ${Node}, ${CopiedAt ? ago(CopiedAt) : muted("not yet")}</p>`,
  );
}

/** @param {{Message: string, Move?: Progress | null}} step */
export function progress({ Message, Move }) {
  if (!Move?.TotalBytes) return sentence(Message);

  const amount = `${bytes(Move.DoneBytes)} of ${bytes(Move.TotalBytes)}`;
  return [
    sentence(Message),
    html`<div class="gauge">${bar(Move.DoneBytes, Move.TotalBytes)}${amount}</div>`,
  ];
}
