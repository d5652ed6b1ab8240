// The used and the reserved share of processors, memory and disks.

/** @import { Node, NodeUsage } from "../api/types" */
/** @import { Load, Resource } from "../model/usage.js" */
/** @import { View } from "./html.js" */
import { COSTLY_PAUSE_MS, useResource } from "../api/resource.js";
import { figure, muted } from "./basics.js";
import { html } from "./html.js";

/** Each request reaches all nodes, so a larger cluster is asked only once a minute. */
const MANY_NODES = 100;
const RARE_PAUSE_MS = 60_000;

/**
 * Returns the usage by the ID of the node. After an error it is empty, because old figures mislead.
 * @param {Node[]} nodes
 */
export function useUsage(nodes) {
  const pauseMs = nodes.length > MANY_NODES ? RARE_PAUSE_MS : COSTLY_PAUSE_MS;
  const { data, error } = useResource("/shoal/v1/usage/nodes", "", pauseMs);

  /** @type {Map<string, NodeUsage>} */
  const usage = new Map(error ? [] : data?.map((one) => [one.ID, one]));
  return { usage, isMeasuring: !data && !error };
}

/** @param {number} fraction */
const share = (fraction) =>
  fraction > 0 && fraction < 0.005 ? "<1%" : `${Math.round(100 * fraction)}%`;

/** @param {number} fraction */
const position = (fraction) => `${100 * Math.min(fraction, 1)}%`;

/** @type {(load: Load, isMeasuring: boolean) => string} */
function usedShare({ used }, isMeasuring) {
  if (used !== undefined) return share(used);
  return isMeasuring ? "…" : "Unknown";
}

/**
 * The bar is the use, and the mark on it the reservation.
 * @param {Load} load
 */
function loadBar({ used = 0, reserved, isNearlyFull }) {
  return html`<span class="bar load ${isNearlyFull ? "warn" : "plain"}">
    <span style=${{ width: position(used) }} />
    ${reserved ? html`<b style=${{ left: position(reserved) }} />` : null}
  </span>`;
}

/** @type {(resource: Resource, load: Load, isMeasuring: boolean, note?: View) => View} */
export function loadFigure(resource, load, isMeasuring, note) {
  return figure(
    `${resource} in use`,
    usedShare(load, isMeasuring),
    load.total && `of ${load.total}`,
    [
      loadBar(load),
      load.reserved !== undefined && html`<small>${share(load.reserved)} reserved</small>`,
      note,
    ],
  );
}

/** @type {(load: Load, isMeasuring: boolean) => View} */
export function loadGauge(load, isMeasuring) {
  const used = usedShare(load, isMeasuring);
  return html`<div class="usage">
    <span>${load.used === undefined ? muted(used) : [used, " ", muted(`of ${load.total}`)]}</span>
    ${loadBar(load)}
    ${load.reserved !== undefined && html`<small>${share(load.reserved)} reserved</small>`}
  </div>`;
}
