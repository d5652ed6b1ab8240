// Keeps the answer of a route up to date. An event only makes a page read again, and never changes
// its data. So a missed event needs no special handling.

/** @import { Answers } from "./types" */
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { Refusal, get, getSlow, messageOf } from "./client.js";
import { generation, refresh } from "./events.js";

/** Some changes have no event, such as a new leader. */
const LONGEST_PAUSE_MS = 10_000;

/** The pause for routes that make the manager ask other nodes. */
export const COSTLY_PAUSE_MS = 5000;

const PROGRESS_PAUSE_MS = 1000;

/**
 * Both members are absent while the first answer is on its way. After an error, the last data stays.
 * @template T
 * @typedef {{data?: T, error?: string}} Resource
 */

/**
 * @template {keyof Answers} Route
 * @param {Route} route
 * @param {string} id Takes the place of the `*` in the route.
 * @param {number} pauseMs Shortest time between two requests.
 * @param {number} quietMs Longest wait for an event after that pause.
 * @returns {Resource<Answers[Route]>}
 */
export function useResource(route, id = "", pauseMs = 250, quietMs = LONGEST_PAUSE_MS) {
  const path = route.replace("*", encodeURIComponent(id));
  const [resource, setResource] = useState({});

  useLayoutEffect(() => {
    const controller = new AbortController();
    watch(path, { pauseMs, quietMs }, controller.signal, setResource);
    return () => controller.abort();
  }, [path, pauseMs, quietMs]);
  return resource;
}

/**
 * Reads a route that is too costly to follow: once, and again when `occasion` changes.
 * @template {keyof Answers} Route
 * @param {Route} route
 * @param {string} id Takes the place of the `*` in the route.
 * @param {unknown} occasion
 * @returns {Resource<Answers[Route]> & {isBusy?: boolean}}
 */
export function useAnswer(route, id, occasion) {
  const path = route.replace("*", encodeURIComponent(id));
  const [answer, setAnswer] = useState({});

  useLayoutEffect(() => {
    let isWanted = true;
    setAnswer((last) => ({ ...last, isBusy: true }));
    getSlow(path).then(
      (data) => isWanted && setAnswer({ data }),
      (error) => isWanted && setAnswer({ error: messageOf(error) }),
    );
    return () => (isWanted = false);
  }, [path, occasion]);
  return answer;
}

/**
 * Makes the page read again each second while data is copied, because copied bytes cause no events.
 * @param {boolean | undefined} isCopying
 */
export function useProgress(isCopying) {
  useEffect(() => {
    const timer = isCopying ? setInterval(refresh, PROGRESS_PAUSE_MS) : undefined;
    return () => clearInterval(timer);
  }, [isCopying]);
}

/**
 * @param {string} path
 * @param {{pauseMs: number, quietMs: number}} pace
 * @param {AbortSignal} signal
 * @param {(resource: Resource<unknown>) => void} publish
 */
async function watch(path, { pauseMs, quietMs }, signal, publish) {
  /** @type {Resource<unknown>} */
  let resource = {};
  while (!signal.aborted) {
    const seen = generation.value;
    const start = performance.now();
    try {
      resource = { data: await get(path) };
    } catch (error) {
      resource = { ...resource, error: messageOf(error) };
      // Each further try would add a refusal to the audit log.
      if (error instanceof Refusal) return publish(resource);
    }
    if (signal.aborted) return;
    publish(resource);

    // A manager that answers slowly is busy, so it gets a longer pause.
    const restMs = Math.min(3 * (performance.now() - start), LONGEST_PAUSE_MS);
    await new Promise((resolve) => setTimeout(resolve, Math.max(pauseMs, restMs)));
    if (generation.value === seen) await nextChange(quietMs);
    while (document.hidden && !signal.aborted) await nextChange(LONGEST_PAUSE_MS);
  }
}

/** @type {(timeoutMs: number) => Promise<void>} */
function nextChange(timeoutMs) {
  return new Promise((resolve) => {
    const timer = setTimeout(finish, timeoutMs);
    const unsubscribe = generation.subscribe(finish);

    function finish() {
      clearTimeout(timer);
      unsubscribe();
      resolve();
    }
  });
}
