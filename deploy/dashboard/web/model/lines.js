/** A program may never end its line. After so many characters, the line counts as complete. */
const LINE_LIMIT = 1 << 16;

/** Splits a stream of UTF-8 into lines. */
export class Lines {
  #decoder = new TextDecoder();
  #rest = "";

  /**
   * Returns the lines that these bytes complete.
   * @param {Uint8Array} bytes
   */
  push(bytes) {
    const lines = (this.#rest + this.#decoder.decode(bytes, { stream: true })).split("\n");
    const last = lines.pop() ?? "";

    this.#rest = last.length < LINE_LIMIT ? last : "";
    return last.length < LINE_LIMIT ? lines : [...lines, last];
  }
}
