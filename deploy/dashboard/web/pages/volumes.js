// The named volumes of all nodes.

/** @import { Volume } from "../api/types" */
import { COSTLY_PAUSE_MS, useResource } from "../api/resource.js";
import { age, bytes } from "../model/format.js";
import { urgentFirst, volumeHealth } from "../model/health.js";
import { badge, bar, link, loaded, pageHeader, sentence } from "../parts/basics.js";
import { html } from "../parts/html.js";
import { table } from "../parts/table.js";

export function VolumesPage() {
  const volumes = useResource("/shoal/v1/volumes?size=1", "", COSTLY_PAUSE_MS);
  return [
    pageHeader("Volumes", { text: "Named volumes on the disks of the nodes" }),
    loaded(volumes, volumeTable),
  ];
}

/** @param {Volume[]} volumes */
function volumeTable(volumes) {
  return table({
    title: "All volumes",
    rows: urgentFirst(volumes, volumeHealth),
    whenEmpty: "No node has a named volume.",
    identify: (volume) => volume.ID,
    search: (volume) => [volume.Name, volume.Node, volume.State, ...volume.Services],
    columns: {
      Name: (volume) => volume.Name,
      State: (volume) => badge(volumeHealth(volume)),
      Node: (volume) => link(volume.Node, "nodes", volume.NodeID),
      Size: ({ SizeBytes }) => (SizeBytes === null ? "–" : bytes(SizeBytes)),
      "Used by": ({ Services }) =>
        Services.map((name, index) => [index > 0 && ", ", link(name, "services", name)]),
      Copies: copies,
      Details: (volume) => volume.Message && progress(volume),
    },
  });
}

/**
 * Names the last backup and the standby copies, each with its age.
 * @param {Volume} volume
 */
function copies({ BackedUpAt, Standbys }) {
  const old = (/** @type {string} */ time) =>
    time ? age((Date.now() - Date.parse(time)) / 1000) : "not yet";
  const standbys = Standbys.map(({ Node, CopiedAt }) => `${Node}: ${old(CopiedAt)}`);
  return [...(BackedUpAt ? [`backup: ${old(BackedUpAt)}`] : []), ...standbys].join(", ");
}

/** @param {{Message: string, Move?: Volume["Move"]}} step */
export function progress({ Message, Move }) {
  if (!Move?.TotalBytes) return sentence(Message);

  const amount = `${bytes(Move.DoneBytes)} of ${bytes(Move.TotalBytes)}`;
  return [
    sentence(Message),
    html`<div class="gauge">${bar(Move.DoneBytes, Move.TotalBytes)}${amount}</div>`,
  ];
}
