// The cluster's events. They fill the page of events, and tell all pages when to read again.

/** @import { ClusterEvent } from "./types" */
import { Lines } from "../model/lines.js";
import { Tail } from "../model/tail.js";
import { Shared } from "../shared.js";
import { followStream } from "./stream.js";

const KEPT_EVENTS = 1000;

/** Grows whenever the cluster may have changed. */
export const generation = new Shared(0);

export const refresh = () => generation.set(generation.value + 1);

class Feed {
  /** The oldest event comes first. */
  events = new Shared(/** @type {ClusterEvent[]} */ ([]));
  /** The reason why no events arrive; empty while they do. */
  interruption = new Shared("");

  /** @param {Record<string, string>} query */
  constructor(query) {
    this.path = `/events?${new URLSearchParams(query)}`;
    this.events.subscribe(refresh);
    this.interruption.subscribe(refresh);
  }

  /** Returns the function that stops following. */
  follow() {
    /** @type {Tail<ClusterEvent>} */
    const tail = new Tail(KEPT_EVENTS, (newest) => this.events.set(newest));
    let lines = new Lines();

    return followStream(this.path, {
      onOpen: () => {
        lines = new Lines();
        tail.clear();
        this.interruption.set("");
      },
      onData: (bytes) => tail.add(lines.push(bytes).map((line) => JSON.parse(line))),
      onEnd: (error) => this.interruption.set(error),
    });
  }
}

/** The events of all objects but tasks, beginning with those that the manager remembers. */
export const objectFeed = new Feed({ filters: '{"scope":["swarm"]}', since: "0" });

/** The past events of tasks can be megabytes, so this feed has only new ones. */
export const taskFeed = new Feed({ filters: '{"type":["task"]}' });
