// The schedule and the last runs of a job.

/** @import { JobRun, ServiceDetails } from "../../api/types" */
import { span } from "../../model/format.js";
import { outcome } from "../../model/health.js";
import { ago, annotated, badge, figure, moment, sentence } from "../../parts/basics.js";
import { html } from "../../parts/html.js";
import { table } from "../../parts/table.js";

/** @param {ServiceDetails} job */
export function runs({ Spec: { Labels }, JobStatus = {} }) {
  const all = [...(JobStatus.Runs ?? [])].reverse();
  const success = all.find((run) => run.State === "completed")?.EndedAt;
  const schedule = Labels["shoal.schedule"];
  const zone = Labels["shoal.schedule-time-zone"] || "UTC";
  const { NextExecution: next, Queued, LastSkipped } = JobStatus;

  return [
    html`<div class="figures wide">
      ${figure("Next run", next ? `In ${span(secondsBetween(undefined, next))}` : "None", "", [
        next && html`<small>${moment(next)}</small>`,
        Queued && html`<small>The run of ${moment(Queued)} waits for the present one.</small>`,
      ])}
      ${figure("Schedule", schedule ? html`<code>${schedule}</code>` : "None", "", [
        html`<small>${schedule ? `Time zone: ${zone}` : "The job runs at each update."}</small>`,
        LastSkipped && html`<small>Last skipped: ${moment(LastSkipped)}</small>`,
      ])}
      ${figure("Last success", success ? ago(success) : "None", "", [
        success && html`<small>${moment(success)}</small>`,
        !success && all.length > 0 && html`<small>among the runs below</small>`,
      ])}
    </div>`,
    table({
      title: "Last runs",
      rows: all,
      whenEmpty: "The job has not run yet.",
      identify: (run) => run.Iteration,
      columns: {
        Started: (run) => moment(run.StartedAt),
        Result: result,
        Duration: (run) => span(secondsBetween(run.StartedAt, run.EndedAt)),
        "Started by": (run) => (run.ScheduledFor ? "Schedule" : "User"),
      },
    }),
  ];
}

/** @param {JobRun} run */
const result = ({ State, Error }) => annotated(badge(outcome(State)), Error && sentence(Error));

/**
 * A missing time is the present one.
 * @type {(start?: string, end?: string) => number}
 */
function secondsBetween(start, end) {
  const time = (/** @type {string | undefined} */ text) => (text ? Date.parse(text) : Date.now());
  return (time(end) - time(start)) / 1000;
}
