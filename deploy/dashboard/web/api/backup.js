// Runs the backups of a service. The daemon tells the progress, and stops if the browser leaves.

/** @import { BackupEvent } from "./types" */
import { Lines } from "../model/lines.js";
import { openStream } from "./stream.js";

/**
 * Returns the results, as texts for the user.
 * @type {(service: string, onStep: (event: BackupEvent) => void) => Promise<string[]>}
 */
export function runBackup(service, onStep) {
  const lines = new Lines();
  /** @type {BackupEvent[]} */
  const kept = [];

  /** @param {Uint8Array} bytes */
  function onData(bytes) {
    for (const event of lines.push(bytes).map((line) => JSON.parse(line))) {
      if (event.Step) onStep(event);
      else kept.push(event);
    }
  }

  /** @param {"Message" | "Error"} part */
  const texts = (part) =>
    kept.filter((one) => one[part]).map((one) => (one.Name && `${one.Name}: `) + one[part]);

  return new Promise((resolve, reject) => {
    /** @param {string} error */
    function onEnd(error) {
      const failures = texts("Error");
      if (!kept.at(-1)?.IsEnd) failures.push(error || "the manager has closed the connection");

      if (failures.length > 0) reject(new Error(failures.join("; ")));
      else resolve(texts("Message"));
    }

    const path = `/shoal/v1/services/${encodeURIComponent(service)}/backup`;
    openStream(path, { onOpen() {}, onData, onEnd });
  });
}
