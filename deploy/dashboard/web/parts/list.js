// A card with a list, of which only the first items show until the user asks for all.

/** @import { View } from "./html.js" */
import { useState } from "preact/hooks";
import { count } from "../model/format.js";
import { button, card } from "./basics.js";
import { h } from "./html.js";

const FIRST_ITEMS = 6;

/**
 * @template T
 * @typedef {{title: string, items: T[], show: (item: T) => View, aside?: View, first?: number}} Options
 */

/**
 * Shows nothing if there are no items.
 * @type {<T>(options: Options<T>) => View}
 */
export const list = (options) => h(List, { key: options.title, ...options });

/** @param {Options<any>} options */
function List({ title, items, show, aside, first = FIRST_ITEMS }) {
  const [showsAll, setShowsAll] = useState(false);
  if (items.length === 0) return null;

  const shown = showsAll ? items : items.slice(0, first);
  const label = showsAll ? "Show fewer" : `Show all ${count(items.length)}`;
  const toggle = button(label, () => setShowsAll(!showsAll), "small");
  return card(title, shown.map(show), [items.length > first && toggle, aside]);
}
