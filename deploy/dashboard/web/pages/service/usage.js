// The use of CPU, memory and network, summed over the tasks of a service, and its routed requests.

/** @import { Service, Usage } from "../../api/types" */
/** @import { Metric } from "../../parts/chart.js" */
/** @import { View } from "../../parts/html.js" */
import { COSTLY_PAUSE_MS, useResource } from "../../api/resource.js";
import { abridged, bytes, duration, perSecond, percent } from "../../model/format.js";
import { isJob } from "../../model/health.js";
import { loaded, notice } from "../../parts/basics.js";
import { Chart } from "../../parts/chart.js";
import { h, html } from "../../parts/html.js";

const POWERS_OF_TWO = Array.from({ length: 50 }, (_, exponent) => 2 ** exponent);

/** @type {Metric[]} */
const METRICS = [
  {
    title: "CPU",
    series: [{ value: (point) => point.Cpus, label: "of a core" }],
    format: percent,
    smallestTop: 0.01,
  },
  {
    title: "Memory",
    series: [{ value: (point) => point.MemoryBytes, label: "" }],
    format: bytes,
    smallestTop: 1 << 20,
    steps: POWERS_OF_TWO,
  },
  {
    title: "Network",
    series: [
      { value: (point) => point.ReceivedBytesPerSecond, label: "in" },
      { value: (point) => point.SentBytesPerSecond, label: "out" },
    ],
    format: (value) => `${bytes(value)}/s`,
    smallestTop: 1 << 10,
    steps: POWERS_OF_TWO,
  },
];

/** @type {Metric[]} */
const REQUEST_METRICS = [
  {
    title: "Requests",
    series: [
      { value: (point) => point.Requests?.PerSecond, label: "all" },
      { value: (point) => point.Requests?.ErrorsPerSecond, label: "errors", tone: "bad" },
    ],
    format: perSecond,
    smallestTop: 1,
  },
  {
    title: "Response time",
    series: [
      { value: (point) => point.Requests?.MedianSeconds, label: "median" },
      { value: (point) => point.Requests?.P95Seconds, label: "p95" },
    ],
    format: duration,
    smallestTop: 0.01,
  },
];

/** @type {(metrics: Metric[], usage: Usage) => View} */
function charts(metrics, usage) {
  return html`<div class="charts">${metrics.map((metric) => h(Chart, { metric, usage }))}</div>`;
}

/** @param {{service: Service}} props */
export function UsageCharts({ service }) {
  const resource = useResource("/shoal/v1/services/*/usage", service.ID, COSTLY_PAUSE_MS);

  return loaded(resource, (usage) => [
    notice("warn", resource.error ?? abridged(usage.Warnings)),
    usage.Points.some((point) => point.Requests) && charts(REQUEST_METRICS, usage),
    usage.Points.length > 0
      ? charts(METRICS, usage)
      : !isJob(service) &&
        notice("idle", "Charts of CPU, memory and network appear once a task has run for a while."),
  ]);
}
