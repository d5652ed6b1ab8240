// One volume, with its standby copies and backups. Its actions are in the folder of the same name.

/** @import { Node, Volume } from "../api/types" */
import { COSTLY_PAUSE_MS, useAnswer, useProgress, useResource } from "../api/resource.js";
import { bytes } from "../model/format.js";
import { stateOf } from "../model/health.js";
import {
  ago,
  badge,
  card,
  figure,
  link,
  loaded,
  moment,
  muted,
  notFound,
  notice,
  pageHeader,
  withCode,
} from "../parts/basics.js";
import { h, html } from "../parts/html.js";
import { table } from "../parts/table.js";
import { volumeActions } from "./volume/actions.js";
import { label, progress, users, volumeTable } from "./volumes.js";

/**
 * Without an `id`, a name that several nodes have leads to a list.
 * @param {{name: string, id: string, nodes: Node[], role?: string}} props
 */
export function VolumePage({ name, id, nodes, role }) {
  const similar = useResource("/shoal/v1/volumes?filters=*", JSON.stringify({ name: [name] }));
  const found = similar.data?.filter((one) => one.Name === name && (!id || one.ID === id)) ?? [];
  const [volume] = found;
  useProgress(found.some((one) => one.Move));

  if (volume && found.length === 1) return oneVolume(volume, nodes, role);
  return loaded(similar, () =>
    volume
      ? [
          pageHeader(name, {
            parent: link("Volumes", "volumes"),
            text: "Several nodes have a volume of this name, each with its own data.",
          }),
          volumeTable("Volumes", found),
        ]
      : notFound("volume", name),
  );
}

/** @type {(volume: Volume, nodes: Node[], role?: string) => import("../parts/html.js").View} */
function oneVolume(volume, nodes, role) {
  const { Node, NodeID, Services, Message, Move, BackedUpAt } = volume;
  const health = stateOf(volume);

  return [
    pageHeader(label(volume), {
      parent: link("Volumes", "volumes"),
      status: badge(health),
      text: [
        "On ",
        link(Node, "nodes", NodeID),
        Services.length > 0 && [", used by ", users(volume)],
      ],
      actions: volumeActions(volume, nodes),
    }),
    Move
      ? card(`Move to ${Move.Node}`, html`<div class="move">${progress(volume)}</div>`)
      : notice(health.tone, Message),
    html`<div class="figures wide">
      ${h(Size, { volume })}
      ${figure("Last backup", BackedUpAt ? ago(BackedUpAt) : "None", "", [
        BackedUpAt && html`<small>${moment(BackedUpAt)}</small>`,
      ])}
    </div>`,
    volume.Kind === "bind"
      ? notice("idle", "A bound path neither moves nor is saved.")
      : [
          standbys(volume),
          role === "viewer"
            ? notice("idle", "A viewer may not list backups.")
            : role && h(Backups, { volume }),
        ],
  ];
}

/** @param {{volume: Volume}} props */
function Size({ volume }) {
  const filters = JSON.stringify({ id: [volume.ID] });
  const { data, error } = useResource(
    "/shoal/v1/volumes?size=1&filters=*",
    filters,
    COSTLY_PAUSE_MS,
  );
  const size = data?.[0]?.SizeBytes;

  if (typeof size === "number") return figure("Size", bytes(size), "", null);
  return figure("Size", data || error ? "Unknown" : "…", "", null);
}

/** @param {Volume} volume */
function standbys({ Standbys }) {
  return table({
    title: "Standby copies",
    rows: Standbys,
    whenEmpty: "No copies. Ask for one with “shoal service update --volume-copies 1”.",
    columns: {
      Node: ({ Node }) => link(Node, "nodes", Node),
      Copied: ({ CopiedAt }) => (CopiedAt ? ago(CopiedAt) : "Not yet"),
    },
  });
}

/**
 * The list comes from the targets, so the page asks again only after a new backup.
 * @param {{volume: Volume}} props
 */
function Backups({ volume: { Name, BackedUpAt } }) {
  const backups = useAnswer("/shoal/v1/backups?name=*", Name, BackedUpAt);
  return loaded(backups, (all) =>
    table({
      title: "Backups",
      // The name also selects the backups of a service.
      rows: all.filter((backup) => backup.Volumes.includes(Name)).reverse(),
      whenEmpty: backups.isBusy
        ? "Loading…"
        : "No backups. Name a target with “shoal service update --backup”.",
      aside: all.length > 0 && muted(withCode(`To restore: \`shoal backup restore ${Name}\``)),
      identify: (backup) => `${backup.Target}/${backup.ID}`,
      columns: {
        Created: (backup) => moment(backup.CreatedAt),
        Target: (backup) => backup.Target,
        Task: ({ Service, Slot }) => `${Service}.${Slot.slice(0, 12)}`,
        Volumes: (backup) => backup.Volumes.join(", "),
        Size: (backup) => bytes(backup.SizeBytes),
      },
    }),
  );
}
