// Small parts that many pages use.

/** @import { View } from "./html.js" */
/** @import { Tone } from "../model/health.js" */
import { isHosted } from "../api/client.js";
import { age, capitalized, clock, imageName } from "../model/format.js";
import { pathOf } from "../model/problems.js";
import { html } from "./html.js";

/** @param {string[]} segments */
export const href = (...segments) => `#/${segments.map(encodeURIComponent).join("/")}`;

/** @type {(text: View, ...segments: string[]) => View} */
export const link = (text, ...segments) => html`<a href=${href(...segments)}>${text}</a>`;

/** @param {{tone: string, label: string}} state */
export const badge = ({ tone, label }) => html`<span class="badge ${tone}">${label}</span>`;

/** @param {View} text */
export const muted = (text) => html`<span class="muted">${text}</span>`;

/** @param {View} text */
export const empty = (text) => html`<p class="empty">${text}</p>`;

/** @param {string} name */
export const image = (name) => html`<code title=${name}>${imageName(name)}</code>`;

/** @type {(main: View, note: View) => View} */
export const annotated = (main, note) => [main, note && html`<small>${note}</small>`];

/** @type {(label: string, onClick: () => void, kind?: "primary" | "small") => View} */
export function button(label, onClick, kind) {
  return html`<button type="button" class=${kind} onClick=${onClick}>${label}</button>`;
}

/**
 * A button that changes the cluster. The pages that the managers serve have none.
 * @type {typeof button}
 */
export const action = (label, onClick, kind) => !isHosted && button(label, onClick, kind);

/**
 * Shows a message of the daemon, which puts commands between backticks.
 * @param {string} message
 */
export function withCode(message) {
  const parts = message.split(/`([^`]+)`/);
  return parts.map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));
}

/** @param {string} message */
export const sentence = (message) => withCode(capitalized(message));

/**
 * Names the object of a problem or a finding, with a link if the object has a page.
 * @param {import("../api/types").Subject} object
 */
export function objectName(object) {
  if (!object.Name) return html`<strong>${capitalized(object.Kind)}</strong>`;

  const path = pathOf(object);
  const name = path.length > 0 ? link(object.Name, ...path) : object.Name;
  return html`${muted(capitalized(object.Kind))} <strong>${name}</strong>`;
}

/** @type {(tone: Tone, text: string | undefined) => View} */
export function notice(tone, text) {
  const role = tone === "bad" ? "alert" : "status";
  return text && html`<p class="notice ${tone}" role=${role}>${sentence(text)}</p>`;
}

/** @param {string | number} time */
export function ago(time) {
  const date = new Date(time);
  return html`<time title=${date.toLocaleString()}
    >${age((Date.now() - date.getTime()) / 1000)}</time
  >`;
}

/** @param {string | number} time */
export function moment(time) {
  const day = new Date(time).toLocaleDateString("en", { month: "short", day: "numeric" });
  return html`<time>${day}, ${clock(time)}</time>`;
}

/** @type {(title: string, body: View, aside?: View) => View} */
export function card(title, body, aside) {
  return html`<section class="card" aria-label=${title}>
    <header>
      <h2>${title}</h2>
      ${aside}
    </header>
    ${body}
  </section>`;
}

/** @type {(title: string, more: {parent?: View, status?: View, text?: View, actions?: View}) => View} */
export function pageHeader(title, { parent, status, text, actions }) {
  return html`<header class="page-header">
    <div>
      ${parent && html`<nav aria-label="Breadcrumb">${parent}</nav>`}
      <div class="row">
        <h1>${title}</h1>
        ${status}
      </div>
      <p class="muted">${text}</p>
    </div>
    ${actions && html`<div class="row actions">${actions}</div>`}
  </header>`;
}

/** @type {(kind: string, name: string) => View} */
export function notFound(kind, name) {
  return pageHeader("Not found", { text: `There is no ${kind} “${name}”.` });
}

/** @type {(part: number, total: number, tone?: Tone) => View} */
export function bar(part, total, tone) {
  const width = `${total > 0 ? Math.min(part / total, 1) * 100 : 0}%`;
  return html`<span class="bar ${tone ?? "plain"}"><span style=${{ width }} /></span>`;
}

/** @type {(title: string, value: View, unit: string, below: View) => View} */
export function figure(title, value, unit, below) {
  return html`<section class="card figure" aria-label=${title}>
    <h2>${title}</h2>
    <p><strong>${value}</strong> ${muted(unit)}</p>
    ${below}
  </section>`;
}

/** @param {Record<string, View>} entries */
export function facts(entries) {
  const rows = Object.entries(entries).map(
    ([name, value]) =>
      html`<dt>${name}</dt>
        <dd>${value || muted("None")}</dd>`,
  );
  return html`<dl>${rows}</dl>`;
}

/** @param {string[]} texts */
export function chips(texts = []) {
  return texts.length > 0 && texts.map((text) => html`<code class="chip">${text}</code>`);
}

/** @param {Record<string, string>} all */
export const labels = (all) => chips(Object.entries(all).map((pair) => pair.join("=")));

/** @type {(label: string, onChange: (text: string) => void) => View} */
export function searchField(label, onChange) {
  /** @param {{currentTarget: HTMLInputElement}} event */
  const onInput = (event) => onChange(event.currentTarget.value.trim().toLowerCase());
  return html`<input
    type="search"
    aria-label=${label}
    aria-keyshortcuts="/"
    placeholder=${label}
    onInput=${onInput}
  />`;
}

/**
 * Shows the data of a resource, or the reason why it has none yet.
 * @template T
 * @param {import("../api/resource.js").Resource<T>} resource
 * @param {(data: T) => View} show
 */
export function loaded({ data, error }, show) {
  if (data) return show(data);
  return notice("bad", error) || html`<p class="empty" aria-busy="true">Loading…</p>`;
}
