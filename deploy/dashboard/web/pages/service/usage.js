// The use of CPU, memory and network, summed over the tasks of a service.

import { COSTLY_PAUSE_MS, useResource } from "../../api/resource.js";
import { abridged, bytes, percent } from "../../model/format.js";
import { loaded, notice } from "../../parts/basics.js";
import { Chart } from "../../parts/chart.js";
import { h, html } from "../../parts/html.js";

const POWERS_OF_TWO = Array.from({ length: 50 }, (_, exponent) => 2 ** exponent);

/** @type {import("../../parts/chart.js").Metric[]} */
const METRICS = [
  {
    title: "CPU",
    series: [{ key: "Cpus", label: "of a core" }],
    format: percent,
    smallestTop: 0.01,
  },
  {
    title: "Memory",
    series: [{ key: "MemoryBytes", label: "" }],
    format: bytes,
    smallestTop: 1 << 20,
    steps: POWERS_OF_TWO,
  },
  {
    title: "Network",
    series: [
      { key: "ReceivedBytesPerSecond", label: "in" },
      { key: "SentBytesPerSecond", label: "out" },
    ],
    format: (value) => `${bytes(value)}/s`,
    smallestTop: 1 << 10,
    steps: POWERS_OF_TWO,
  },
];

/** @param {{service: import("../../api/types").Service}} props */
export function UsageCharts({ service }) {
  const resource = useResource("/shoal/v1/services/*/usage", service.ID, COSTLY_PAUSE_MS);

  return loaded(resource, (usage) => [
    notice("warn", resource.error ?? abridged(usage.Warnings)),
    usage.Points.length > 0
      ? html`<div class="charts">${METRICS.map((metric) => h(Chart, { metric, usage }))}</div>`
      : notice("idle", "Charts of CPU, memory and network appear once a task has run for a while."),
  ]);
}
