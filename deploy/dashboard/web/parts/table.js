// A table with a filter and pages. On a phone, each row becomes a block.

/** @import { View } from "./html.js" */
import { useState } from "preact/hooks";
import { count } from "../model/format.js";
import { card, empty, muted, searchField } from "./basics.js";
import { h, html } from "./html.js";

const PAGE_ROWS = 25;

/**
 * @template T
 * @typedef {object} Options
 * @property {string} title
 * @property {T[]} rows
 * @property {Record<string, (row: T) => View>} columns
 * @property {string[]} [wideOnly] The columns that a phone leaves out.
 * @property {string} whenEmpty
 * @property {(row: T) => string | number} [identify] Keeps the focus in a row when the order changes.
 * @property {(row: T) => unknown[]} [search] The values in which the filter looks.
 * @property {View} [aside]
 */

/** @type {<T>(options: Options<T>) => View} */
export const table = (options) => h(Table, options);

/** @param {Options<any>} options */
function Table({ title, rows, columns, wideOnly = [], whenEmpty, identify, search, aside }) {
  const [filter, setFilter] = useState("");
  const [wantedPage, setPage] = useState(0);

  const found = rows.filter(
    (row) => !filter || search?.(row).join(" ").toLowerCase().includes(filter),
  );
  const page = Math.min(wantedPage, Math.floor(Math.max(found.length - 1, 0) / PAGE_ROWS));
  const shown = found.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);

  /** @param {string} text */
  function onFilter(text) {
    setFilter(text);
    setPage(0);
  }

  const content = html`<table>
    <thead>
      <tr>
        ${Object.keys(columns).map((name) => html`<th scope="col">${name}</th>`)}
      </tr>
    </thead>
    <tbody>
      ${shown.map(
        (row) =>
          html`<tr key=${identify?.(row)}>
            ${cells(columns, wideOnly, row)}
          </tr>`,
      )}
    </tbody>
  </table>`;
  const body = [
    shown.length > 0 ? content : empty(filter ? "Nothing matches the filter." : whenEmpty),
    found.length > PAGE_ROWS && pager(page, found.length, setPage),
  ];
  return card(title, body, [aside, search && searchField("Filter", onFilter)]);
}

/** @type {<T>(columns: Options<T>["columns"], wideOnly: string[], row: T) => View} */
function cells(columns, wideOnly, row) {
  return Object.entries(columns).map(
    ([name, cell]) =>
      html`<td data-label=${name} data-wide=${wideOnly.includes(name)}>
        <div>${cell(row) || null}</div>
      </td>`,
  );
}

/** @type {(page: number, total: number, setPage: (page: number) => void) => View} */
function pager(page, total, setPage) {
  const end = Math.min((page + 1) * PAGE_ROWS, total);
  return html`<footer>
    ${muted(`${count(page * PAGE_ROWS + 1)}–${count(end)} of ${count(total)}`)}
    <button class="small" disabled=${page === 0} onClick=${() => setPage(page - 1)}>
      Previous
    </button>
    <button class="small" disabled=${end === total} onClick=${() => setPage(page + 1)}>Next</button>
  </footer>`;
}
