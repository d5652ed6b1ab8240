import { useLayoutEffect, useState } from "preact/hooks";

/**
 * A value that lives outside of the components that show it.
 * @template T
 */
export class Shared {
  /** @type {Set<(value: T) => void>} */
  #listeners = new Set();

  /** @param {T} value */
  constructor(value) {
    this.value = value;
  }

  /** @param {T} value */
  set(value) {
    this.value = value;
    for (const listener of this.#listeners) listener(value);
  }

  /**
   * Returns the function that ends the subscription.
   * @param {(value: T) => void} listener
   */
  subscribe(listener) {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** A hook that returns the value, and renders the component again when the value changes. */
  use() {
    const [value, setValue] = useState(this.value);
    useLayoutEffect(() => this.subscribe(setValue), []);
    return value;
  }
}
