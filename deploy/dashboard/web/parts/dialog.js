// The dialog in which the user confirms an action, and sees its result.

/** @import { View } from "./html.js" */
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { messageOf } from "../api/client.js";
import { refresh } from "../api/events.js";
import { Shared } from "../shared.js";
import { button, notice } from "./basics.js";
import { h, html } from "./html.js";

const TOAST_MS = 4000;

/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} text The consequences of the action.
 * @property {string} verb
 * @property {string} done
 * @property {View} [fields]
 * @property {(value: (field: string) => string) => Promise<Result | null>} run
 */
/** @typedef {{Warnings?: string[], view?: View}} Result Each member keeps the dialog open. */

const pending = new Shared(/** @type {Action | null} */ (null));
const toast = new Shared("");

/** @param {Action} action */
export const ask = (action) => pending.set(action);

/** @type {(label: string, attributes: import("preact").InputHTMLAttributes) => View} */
export function field(label, attributes) {
  return html`<label
    >${label}<input name=${label} required autocomplete="off" spellcheck=${false} ...${attributes}
  /></label>`;
}

/** @type {(label: string, options: [value: string, text: string][]) => View} */
export function choice(label, options) {
  const items = options.map(
    ([value, text]) => html`<option key=${value} value=${value}>${text}</option>`,
  );
  return html`<label
    >${label}<select name=${label}>
      ${items}
    </select></label
  >`;
}

/** @param {{isViewer: boolean}} props */
export function Dialogs({ isViewer }) {
  const action = pending.use();
  const text = toast.use();

  useEffect(() => {
    const timer = setTimeout(() => toast.set(""), TOAST_MS);
    return () => clearTimeout(timer);
  }, [text]);

  return [
    action && h(Dialog, { key: action, action, isViewer }),
    html`<div role="status">${text && html`<p class="toast">${text}</p>`}</div>`,
  ];
}

/** @param {{action: Action, isViewer: boolean}} props */
function Dialog({ action, isViewer }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [state, setState] = useState(
    /** @type {{isBusy?: boolean, error?: string, result?: View}} */ ({}),
  );
  const close = () => dialog.current?.close();

  useLayoutEffect(() => {
    dialog.current?.showModal();
    if (document.activeElement instanceof HTMLInputElement) document.activeElement.select();
  }, []);

  /** @param {SubmitEvent & {currentTarget: HTMLFormElement}} event */
  async function submit(event) {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    setState({ isBusy: true });

    try {
      const answer = await action.run((name) => String(form.get(name)).trim());
      const warnings = answer?.Warnings?.map((text) => notice("warn", text)) ?? [];
      refresh();
      if (dialog.current && (answer?.view || warnings.length > 0))
        return setState({ result: [warnings, answer?.view] });

      toast.set(action.done);
      close();
    } catch (error) {
      // The user may have closed the dialog while the request was on its way.
      if (!dialog.current) toast.set(`${action.title} failed: ${messageOf(error)}`);
      setState({ error: messageOf(error) });
    }
  }

  const question = [
    html`<p class="muted">${action.text}</p>`,
    action.fields,
    notice("bad", state.error) ||
      (isViewer && notice("idle", "A viewer may not change the cluster.")),
  ];
  return html`<dialog
    ref=${dialog}
    aria-labelledby="dialog-title"
    onClose=${() => pending.value === action && pending.set(null)}
  >
    <form onSubmit=${submit}>
      <h2 id="dialog-title">${state.result ? action.done : action.title}</h2>
      ${state.result ?? question}
      <footer class="row">
        ${button(state.result || state.isBusy ? "Close" : "Cancel", close)}
        ${!state.result && html`<button class="primary" disabled=${state.isBusy}>${state.isBusy ? "Working…" : action.verb}</button>`}
      </footer>
    </form>
  </dialog>`;
}
