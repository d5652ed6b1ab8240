// Follows the log of all tasks of a service.

/** @import { Service, Task } from "../../api/types" */
/** @import { LogLine } from "../../model/log.js" */
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { followStream } from "../../api/stream.js";
import { clock, taskName } from "../../model/format.js";
import { LogDecoder } from "../../model/log.js";
import { Tail } from "../../model/tail.js";
import { button, card, empty, notice, searchField } from "../../parts/basics.js";
import { html } from "../../parts/html.js";

const KEPT_LINES = 1000;
const QUERY = `follow=1&stdout=1&stderr=1&timestamps=1&details=1&tail=${KEPT_LINES}`;
/** A view that is nearer to the end than this counts as being at the end. */
const END_MARGIN_PX = 40;

/** @param {{service: Service, tasks: Task[]}} props */
export function Logs({ service, tasks }) {
  const { lines, error } = useLog(service.ID);
  const [filter, setFilter] = useState("");
  // New lines push old ones out, so the view keeps a copy while the user reads.
  const [frozen, setFrozen] = useState(/** @type {LogLine[] | null} */ (null));
  const view = useRef(/** @type {HTMLElement | null} */ (null));

  useLayoutEffect(() => {
    if (!frozen) view.current?.scrollTo(0, view.current.scrollHeight);
  });

  /** @param {{currentTarget: HTMLElement}} event */
  function onScroll({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) {
    if (!frozen && scrollHeight - scrollTop - clientHeight > END_MARGIN_PX) setFrozen(lines);
  }

  const names = new Map(tasks.map((task) => [task.ID, taskName(task)]));
  const rows = (frozen ?? lines).flatMap((line) => {
    const name = names.get(line.taskId) ?? line.taskId.slice(0, 12);
    return `${name} ${line.text}`.toLowerCase().includes(filter) ? [row(line, name)] : [];
  });

  const body = html`<div
    class="console log"
    role="log"
    aria-live="off"
    tabindex="0"
    ref=${view}
    onScroll=${onScroll}
  >
    ${rows.length > 0 ? rows : empty(filter ? "No line matches the filter." : "No output yet.")}
  </div>`;
  const toggle = button(frozen ? "Follow" : "Pause", () => setFrozen(frozen ? null : lines));
  return [notice("bad", error), card("Logs", body, [searchField("Filter", setFilter), toggle])];
}

/**
 * @param {LogLine} line
 * @param {string} name
 */
function row(line, name) {
  return html`<div key=${line} class=${line.isError ? "stderr" : null}>
    <time title=${line.time}>${line.time && clock(line.time)}</time>
    <span class="source">${name}</span>
    <span>${line.text}</span>
  </div>`;
}

/** @param {string} id */
function useLog(id) {
  const [lines, setLines] = useState(/** @type {LogLine[]} */ ([]));
  const [error, setError] = useState("");

  useEffect(() => {
    /** @type {Tail<LogLine>} */
    const tail = new Tail(KEPT_LINES, setLines);
    let decoder = new LogDecoder("");

    return followStream(`/services/${id}/logs?${QUERY}`, {
      onOpen(contentType) {
        decoder = new LogDecoder(contentType);
        tail.clear();
        setError("");
      },
      onData: (bytes) => tail.add(decoder.push(bytes)),
      onEnd: setError,
    });
  }, [id]);
  return { lines, error };
}
