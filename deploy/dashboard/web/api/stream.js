// Streams of the API. src/stream.rs describes the messages.

import { token } from "./client.js";

const RETRY_MS = 2000;

/**
 * @typedef {object} Reader
 * @property {(contentType: string) => void} onOpen
 * @property {(bytes: Uint8Array) => void | Promise<void>} onData The server waits for a slow reader.
 * @property {(error: string) => void} onEnd The error is empty if the daemon has ended the stream.
 */

/**
 * @param {string} path
 * @param {Reader} reader
 */
export function openStream(path, reader) {
  const socket = new WebSocket(`${location.origin.replace("http", "ws")}/stream${path}`, [
    "shoal",
    token.value,
  ]);
  let error = "";

  /** @param {string | Uint8Array} message */
  function send(message) {
    if (socket.readyState === WebSocket.OPEN) socket.send(message);
  }

  function close() {
    socket.onclose = null;
    socket.close();
  }

  socket.binaryType = "arraybuffer";
  socket.onclose = (event) => reader.onEnd(error || (event.wasClean ? "" : "The connection broke"));
  socket.onmessage = async ({ data }) => {
    if (data instanceof ArrayBuffer) {
      await reader.onData(new Uint8Array(data));
      return send("");
    }

    const notice = JSON.parse(data);
    if ("message" in notice) error = notice.message;
    else reader.onOpen(notice.type);
  };
  return { send, close };
}

/**
 * Opens a stream again whenever it ends. Returns the function that stops this.
 * @param {string} path
 * @param {Reader} reader
 */
export function followStream(path, reader) {
  const open = () => openStream(path, { ...reader, onEnd });
  let stream = open();
  let timer = 0;

  /** @param {string} error */
  function onEnd(error) {
    reader.onEnd(error || "The manager has closed the connection");
    timer = window.setTimeout(() => (stream = open()), RETRY_MS);
  }

  return () => {
    clearTimeout(timer);
    stream.close();
  };
}
