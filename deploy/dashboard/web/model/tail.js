const BATCH_MS = 100;

/**
 * Keeps the last items of a stream, and publishes them in batches, so that a flood renders seldom.
 * @template T
 */
export class Tail {
  /** @type {T[]} */
  #items = [];
  #isDue = false;

  /**
   * @param {number} limit
   * @param {(items: T[]) => void} publish
   */
  constructor(limit, publish) {
    this.limit = limit;
    this.publish = publish;
  }

  clear() {
    this.#items = [];
    this.add([]);
  }

  /** @param {T[]} items */
  add(items) {
    this.#items = this.#items.concat(items).slice(-this.limit);
    if (this.#isDue) return;

    this.#isDue = true;
    setTimeout(() => {
      this.#isDue = false;
      this.publish(this.#items);
    }, BATCH_MS);
  }
}
