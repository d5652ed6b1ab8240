// Connects a terminal to a command in a task.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { get, post } from "../../api/client.js";
import { openStream } from "../../api/stream.js";
import "./shell-styles.js";

/**
 * Returns the exit status of the command. The terminal stays on the page until the signal aborts.
 * @param {HTMLElement} element
 * @param {import("./terminal.js").Target} target
 * @param {AbortSignal} signal
 * @returns {Promise<number>}
 */
export async function runShell(element, { taskId, command }, signal) {
  signal.throwIfAborted();
  const terminal = openTerminal(element, signal);
  const { Id } = await post(`/shoal/v1/tasks/${taskId}/exec`, {
    Cmd: command,
    Env: ["TERM=xterm-256color"],
    Tty: true,
    ConsoleSize: [terminal.rows, terminal.cols],
    AttachStdin: true,
    AttachStdout: true,
    AttachStderr: true,
  });
  signal.throwIfAborted();

  const exec = `/shoal/v1/tasks/${taskId}/exec/${Id}`;
  await attach(terminal, exec, signal);

  const { Running, ExitCode } = await get(`${exec}/json`);
  if (Running) throw new Error("The connection to the task broke.");
  return ExitCode;
}

/** @type {(terminal: Terminal, exec: string, signal: AbortSignal) => Promise<void>} */
function attach(terminal, exec, signal) {
  const encoder = new TextEncoder();
  // Resizing fails after the command has ended, which the stream reports.
  const resizing = terminal.onResize(({ rows, cols }) =>
    post(`${exec}/resize?h=${rows}&w=${cols}`).catch(() => {}),
  );

  return new Promise((resolve, reject) => {
    const stream = openStream(`${exec}/start`, {
      onOpen: () => terminal.focus(),
      onData: (bytes) => new Promise((written) => terminal.write(bytes, written)),
      onEnd(error) {
        resizing.dispose();
        if (error) reject(new Error(error));
        else resolve();
      },
    });
    terminal.onData((text) => stream.send(encoder.encode(text)));
    signal.addEventListener("abort", stream.close);
  });
}

/** @type {(element: HTMLElement, signal: AbortSignal) => Terminal} */
function openTerminal(element, signal) {
  const style = getComputedStyle(element);
  const terminal = new Terminal({
    fontFamily: style.fontFamily,
    fontSize: 13,
    lineHeight: 1.2,
    theme: { background: style.getPropertyValue("--console"), foreground: style.color },
    // A container's output stays text, even if it marks a part as a link.
    linkHandler: { activate() {} },
  });
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));

  const fitter = new FitAddon();
  terminal.loadAddon(fitter);
  terminal.open(element);
  fitter.fit();

  const observer = new ResizeObserver(() => fitter.fit());
  observer.observe(element);
  signal.addEventListener("abort", () => {
    observer.disconnect();
    terminal.dispose();
  });
  return terminal;
}
