// The tab in which the user selects a task, and opens a shell in it.

/** @import { Task } from "../../api/types" */
import { useEffect, useRef, useState } from "preact/hooks";
import { messageOf } from "../../api/client.js";
import { compareTasks, taskName } from "../../model/format.js";
import { button, card, empty, muted, notice } from "../../parts/basics.js";
import { choice, field } from "../../parts/dialog.js";
import { html } from "../../parts/html.js";

/** @typedef {{taskId: string, command: string[]}} Target */

/** @param {{tasks: Task[]}} props */
export function TerminalTab({ tasks }) {
  const [target, setTarget] = useState(/** @type {Target | null} */ (null));
  const [end, setEnd] = useState(/** @type {import("../../parts/html.js").View} */ (null));
  const screen = useRef(/** @type {HTMLElement | null} */ (null));
  const running = tasks.filter((task) => ["running", "outdated"].includes(task.Phase));
  running.sort(compareTasks);

  useEffect(() => {
    const element = screen.current;
    if (!target || !element) return;

    // The terminal is larger than all other scripts together, so it is loaded only here.
    const controller = new AbortController();
    import("./shell.js")
      .then(({ runShell }) => runShell(element, target, controller.signal))
      .then((status) => notice("idle", `The command has exited with status ${status}.`))
      .catch((error) => notice("bad", messageOf(error)))
      .then((view) => controller.signal.aborted || setEnd(view));
    return () => controller.abort();
  }, [target]);

  /** @param {SubmitEvent & {currentTarget: HTMLFormElement}} event */
  function connect(event) {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    const command = String(form.get("Command")).trim().split(/\s+/);
    setEnd(null);
    setTarget({ taskId: String(form.get("Task")), command });
  }

  const isOpen = Boolean(target && !end);
  const controls = html`<form class="row toolbar" onSubmit=${connect}>
    <fieldset disabled=${isOpen || running.length === 0}>
      ${choice(
        "Task",
        running.map((task) => [task.ID, `${taskName(task)} on ${task.Node}`]),
      )}
      ${field("Command", { defaultValue: "sh", size: 12 })}
      ${!isOpen && html`<button class="primary">Connect</button>`}
    </fieldset>
    ${isOpen && button("Disconnect", () => setTarget(null))}
  </form>`;
  const hint = running.length > 0 ? "Select a task, and connect." : "No task is running.";
  const body = html`
    <div class="console">${target ? html`<div class="screen" ref=${screen} />` : empty(hint)}</div>
    <footer>${muted("Shift+Tab leaves the terminal.")}</footer>
  `;
  return [end, card("Terminal", body, controls)];
}
