// A chart of the last hour.

/** @import { Usage, UsagePoint } from "../api/types" */
/** @import uPlot from "uplot" */
import { useEffect, useRef, useState } from "preact/hooks";
import { clock } from "../model/format.js";
import { Shared } from "../shared.js";
import { card, muted } from "./basics.js";
import { html } from "./html.js";

/**
 * @typedef {object} Metric
 * @property {string} title
 * @property {{value: (point: Partial<UsagePoint>) => number | null | undefined, label: string, tone?: "bad"}[]} series
 * @property {(value: number) => string} format
 * @property {number} smallestTop Keeps the noise of an idle service from filling the chart.
 * @property {number[]} [steps] The distances that the lines of the grid may have.
 */

const HEIGHT = 150;
const SHORTEST_SPAN_SECONDS = 300;

// A canvas does not follow the style sheet, so it is drawn anew when the colours change.
const scheme = matchMedia("(prefers-color-scheme: dark)");
const isDark = new Shared(scheme.matches);
scheme.addEventListener("change", () => isDark.set(scheme.matches));

/** @param {{metric: Metric, usage: Usage}} props */
export function Chart({ metric, usage }) {
  const holder = useRef(/** @type {HTMLElement | null} */ (null));
  const [plot, setPlot] = useState(/** @type {uPlot | null} */ (null));
  const [pointedTime, setPointedTime] = useState(0);

  useEffect(() => {
    if (!holder.current) return;
    const mounted = mount(holder.current, options(metric, setPointedTime), setPlot);
    return () => mounted.then((unmount) => unmount());
  }, [metric, isDark.use()]);
  useEffect(() => plot?.setData(columns(metric, usage)), [plot, usage]);

  const pointed = usage.Points.find((one) => one.Time === pointedTime);
  const point = pointed ?? usage.Points.at(-1);
  const values = metric.series.map(({ value, label, tone }, index) => {
    const number = point && value(point);
    const text = typeof number === "number" ? metric.format(number) : "–";
    return html`<span class="key ${tone ?? `series-${index}`}">${text} ${muted(label)}</span>`;
  });
  const canvas = html`<div
    class="chart"
    role="img"
    aria-label="${metric.title} in the last hour"
    ref=${holder}
  />`;
  return card(pointed ? clock(pointed.Time * 1000) : metric.title, canvas, values);
}

/** @type {(element: HTMLElement, settings: uPlot.Options, onReady: (plot: uPlot) => void) => Promise<() => void>} */
async function mount(element, settings, onReady) {
  const { default: Plot } = await import("uplot");
  const plot = new Plot(settings, undefined, element);
  const observer = new ResizeObserver(() =>
    plot.setSize({ width: element.clientWidth, height: HEIGHT }),
  );
  observer.observe(element);
  onReady(plot);

  return () => {
    observer.disconnect();
    plot.destroy();
  };
}

/**
 * A time without samples gets a null, which interrupts the line.
 * @type {(metric: Metric, usage: Usage) => uPlot.AlignedData}
 */
function columns(metric, { Points, IntervalSeconds }) {
  /** @type {(Partial<UsagePoint> & {Time: number})[]} */
  const points = Points.flatMap((point, index) => {
    const pause = (Points[index + 1] ?? point).Time - point.Time;
    return pause > 2 * IntervalSeconds ? [point, { Time: point.Time + IntervalSeconds }] : [point];
  });
  const values = metric.series.map(({ value }) => points.map((point) => value(point) ?? null));
  return [points.map((point) => point.Time), ...values];
}

/** @type {(metric: Metric, onPoint: (time: number) => void) => uPlot.Options} */
function options(metric, onPoint) {
  const style = getComputedStyle(document.body);
  const axis = {
    stroke: style.getPropertyValue("--muted"),
    font: `11px ${style.fontFamily}`,
    ticks: { show: false },
    grid: { stroke: style.getPropertyValue("--line"), width: 1 },
  };
  const lines = metric.series.map(({ tone }, index) => {
    const stroke = style.getPropertyValue(`--${tone ?? `series-${index}`}`);
    return { stroke, fill: `${stroke}1a`, width: 1.5, points: { space: 40 } };
  });

  return {
    width: 300,
    height: HEIGHT,
    padding: [14, 18, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "usage" } },
    hooks: { setCursor: [(plot) => onPoint(plot.data[0]?.[plot.cursor.idx ?? -1] ?? 0)] },
    series: [{}, ...lines],
    scales: {
      x: { range: (plot) => timeSpan(plot.data[0]) },
      y: { range: (_plot, _min, max) => [0, Math.max((max ?? 0) * 1.15, metric.smallestTop)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        grid: { show: false },
        incrs: [60, 120, 300, 600, 900, 1800],
        values: "{HH}:{mm}",
      },
      {
        ...axis,
        size: 70,
        space: 24,
        incrs: metric.steps,
        values: (_, ticks) => ticks.map(metric.format),
      },
    ],
  };
}

/** @type {(times?: ArrayLike<number>) => [number, number]} */
function timeSpan(times = []) {
  const last = times[times.length - 1] ?? 0;
  return [Math.min(times[0] ?? 0, last - SHORTEST_SPAN_SECONDS), last];
}
