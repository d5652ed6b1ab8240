// Follows the log of all tasks of a service, or shows a range of time.

/** @import { Service, Task } from "../../api/types" */
/** @import { LogLine } from "../../model/log.js" */
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { followStream, openStream } from "../../api/stream.js";
import { clock, count, taskName } from "../../model/format.js";
import { LogDecoder, rangeQuery } from "../../model/log.js";
import { Tail } from "../../model/tail.js";
import { button, card, empty, notice, searchField } from "../../parts/basics.js";
import { html } from "../../parts/html.js";

const KEPT_LINES = 1000;
/** A download lies in the browser's memory. */
const DOWNLOADED_LINES = 100_000;
const QUERY = "stdout=1&stderr=1&timestamps=1&details=1";
/** A view that is nearer to the end than this counts as being at the end. */
const END_MARGIN_PX = 40;

/** @param {{service: Service, tasks: Task[]}} props */
export function Logs({ service, tasks }) {
  const [range, setRange] = useState({ from: "", to: "" });
  const path = `/services/${service.ID}/logs?${QUERY}${rangeQuery(range)}`;
  const { lines, error } = useLog(path, !range.to);
  const [saving, setSaving] = useState({ isBusy: false, note: "" });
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
  /** @param {LogLine} line */
  const nameOf = (line) => names.get(line.taskId) ?? line.taskId.slice(0, 12);
  /** @param {LogLine} line */
  const matches = (line) => `${nameOf(line)} ${line.text}`.toLowerCase().includes(filter);
  const rows = (frozen ?? lines).filter(matches).map((line) => row(line, nameOf(line)));

  async function download() {
    setSaving({ isBusy: true, note: "" });
    const { all, failure } = await read(path);
    const texts = all.filter(matches).map((line) => `${line.time} ${nameOf(line)} ${line.text}\n`);
    if (!failure) save(`${service.Name}.log`, texts);
    const cut = `Only the last ${count(DOWNLOADED_LINES)} lines were read: choose a shorter range.`;
    setSaving({ isBusy: false, note: failure || (all.length < DOWNLOADED_LINES ? "" : cut) });
  }

  /** @type {(label: string, end: "from" | "to") => import("../../parts/html.js").View} */
  function timeField(label, end) {
    /** @param {{currentTarget: HTMLInputElement}} event */
    function onChange(event) {
      setFrozen(null);
      setRange({ ...range, [end]: event.currentTarget.value });
    }
    return html`<label class="row"
      >${label}<input type="datetime-local" onChange=${onChange}
    /></label>`;
  }

  const body = html`<div
    class="console log"
    role="log"
    aria-live="off"
    tabindex="0"
    ref=${view}
    onScroll=${onScroll}
  >
    ${rows.length > 0 ? rows : empty(filter ? "No line matches the filter." : range.from || range.to ? "No output in this range." : "No output yet.")}
  </div>`;
  const toggle = button(frozen ? "Follow" : "Pause", () => setFrozen(frozen ? null : lines));
  const tools = html`<div class="row log-tools">
    ${timeField("From", "from")}${timeField("To", "to")}${searchField("Filter", setFilter)}
    ${!range.to && toggle}
    <button type="button" disabled=${saving.isBusy} onClick=${download}>Download</button>
  </div>`;
  return [notice("bad", error), notice("warn", saving.note), card("Logs", body, tools)];
}

/** @type {(path: string) => Promise<{all: LogLine[], failure: string}>} */
function read(path) {
  /** @type {LogLine[]} */
  const all = [];
  let decoder = new LogDecoder("");
  return new Promise((resolve) =>
    openStream(`${path}&tail=${DOWNLOADED_LINES}`, {
      onOpen: (contentType) => (decoder = new LogDecoder(contentType)),
      onData: (bytes) => decoder.push(bytes).forEach((line) => all.push(line)),
      onEnd: (failure) => resolve({ all, failure }),
    }),
  );
}

/** @type {(name: string, texts: string[]) => void} */
function save(name, texts) {
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(new Blob(texts, { type: "text/plain" }));
  anchor.download = name;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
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

/** @type {(path: string, follows: boolean) => {lines: LogLine[], error: string}} */
function useLog(path, follows) {
  const [lines, setLines] = useState(/** @type {LogLine[]} */ ([]));
  const [error, setError] = useState("");

  useEffect(() => {
    /** @type {Tail<LogLine>} */
    const tail = new Tail(KEPT_LINES, setLines);
    let decoder = new LogDecoder("");

    /** @type {import("../../api/stream.js").Reader} */
    const reader = {
      onOpen(contentType) {
        decoder = new LogDecoder(contentType);
        tail.clear();
        setError("");
      },
      onData: (bytes) => tail.add(decoder.push(bytes)),
      onEnd: setError,
    };
    const last = `${path}&tail=${KEPT_LINES}`;
    return follows ? followStream(`${last}&follow=1`, reader) : openStream(last, reader).close;
  }, [path, follows]);
  return { lines, error };
}
