// Decodes the log of a service, as the API sends it with timestamps and details.

import { Lines } from "./lines.js";

/** @typedef {{time: string, taskId: string, text: string, isError: boolean}} LogLine */

const HEADER_BYTES = 8;
const STDOUT = 1;
const LINE = /^(\d{4}-\S+) \S*com\.docker\.swarm\.task\.id=(\w*)\S* (.*)$/s;
// eslint-disable-next-line no-control-regex -- the escape sequences of terminals, such as colours
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]/g;

export class LogDecoder {
  #rest = new Uint8Array();
  #lines = new Lines();
  #decoder = new TextDecoder();

  /** @param {string} contentType */
  constructor(contentType) {
    // The log of a service with a terminal has no frames.
    this.hasFrames = contentType.includes("multiplexed");
  }

  /** @param {Uint8Array} bytes */
  push(bytes) {
    if (!this.hasFrames) return this.#lines.push(bytes).map((line) => parse(line, false));

    let rest = new Uint8Array(this.#rest.length + bytes.length);
    rest.set(this.#rest);
    rest.set(bytes, this.#rest.length);

    const lines = [];
    while (rest.length >= HEADER_BYTES) {
      const end = HEADER_BYTES + new DataView(rest.buffer, rest.byteOffset).getUint32(4);
      if (rest.length < end) break;

      lines.push(parse(this.#decoder.decode(rest.subarray(HEADER_BYTES, end)), rest[0] !== STDOUT));
      rest = rest.subarray(end);
    }
    this.#rest = rest;
    return lines;
  }
}

/** @type {(line: string, isError: boolean) => LogLine} */
function parse(line, isError) {
  const [, time = "", taskId = "", text = line] = LINE.exec(line) ?? [];
  return { time, taskId, text: text.replace(ESCAPES, "").trimEnd(), isError };
}

/**
 * Returns the parameters for two local times, of which each may be empty. The last minute belongs to the range.
 * @param {{from: string, to: string}} range
 */
export function rangeQuery({ from, to }) {
  /** @param {string} time */
  const seconds = (time) => Math.max(new Date(time).getTime() / 1000, 1);
  return (from && `&since=${seconds(from)}`) + (to && `&until=${seconds(to) + 60}`);
}
