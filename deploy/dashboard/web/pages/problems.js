// The managers' list of problems, on the overview.

/** @import { Resource } from "../api/resource.js" */
/** @import { Problem } from "../api/types" */
/** @import { View } from "../parts/html.js" */
import { post } from "../api/client.js";
import { capitalized, counted } from "../model/format.js";
import { unmuted } from "../model/problems.js";
import { ago, badge, action, moment, notice, objectName, withCode } from "../parts/basics.js";
import { ask, choice } from "../parts/dialog.js";
import { html } from "../parts/html.js";
import { list } from "../parts/list.js";

/** @type {[seconds: string, text: string][]} */
const PERIODS = [
  ["3600", "1 hour"],
  ["28800", "8 hours"],
  ["86400", "1 day"],
  ["604800", "1 week"],
];

/**
 * The verdict is green only while the manager answers, and lists no problem but muted ones.
 * @param {Resource<Problem[]>} problems
 */
export function verdict({ data, error }) {
  if (error) return notice("warn", `The list of problems is not available: ${error}`);
  if (!data) return notice("idle", "Looking for problems…");
  if (unmuted(data).length > 0) return null;

  const exception = data.length > 0 ? `, apart from ${counted(data.length, "muted one")}` : "";
  return notice("good", `The cluster has no problems${exception}.`);
}

/** @type {(title: string, problems: Problem[], isAdmin: boolean) => View} */
export function problemList(title, problems, isAdmin) {
  return list({ title, items: problems, show: (problem) => entry(problem, isAdmin) });
}

/** @param {Problem} problem */
const kindName = ({ Kind }) => capitalized(Kind.replaceAll("-", " "));

/** @type {(problem: Problem, isAdmin: boolean) => View} */
function entry(problem, isAdmin) {
  const { ID, Urgency, Since, Cause, Next, MutedUntil } = problem;
  const toggle = MutedUntil
    ? action("Unmute", () => unmute(problem), "small")
    : action("Mute", () => mute(problem), "small");

  return html`<article key=${ID} class="problem">
    <span>${badge({ tone: MutedUntil ? "idle" : Urgency, label: kindName(problem) })}</span>
    <div>
      <p>${objectName(problem.Object)}</p>
      <p>${withCode(Cause)}</p>
      ${Next && html`<pre class="command">${Next}</pre>`}
    </div>
    <div class="row">
      <small
        >${MutedUntil ? ["Muted until ", moment(MutedUntil)] : Since && ["Began ", ago(Since)]}</small
      >
      ${isAdmin && toggle}
    </div>
  </article>`;
}

/** @type {(problem: Problem, seconds: string) => Promise<null>} */
const setMute = ({ ID }, seconds) =>
  post(`/shoal/v1/problems/mute?id=${encodeURIComponent(ID)}&seconds=${seconds}`);

/** @param {Problem} problem */
function mute(problem) {
  ask({
    title: `Mute ${problem.ID}`,
    text: "The problem stays in the list, but does not count until the time is over.",
    fields: choice("Duration", PERIODS),
    verb: "Mute",
    done: `Muted ${problem.ID}`,
    run: (value) => setMute(problem, value("Duration")),
  });
}

/** @param {Problem} problem */
function unmute(problem) {
  ask({
    title: `Unmute ${problem.ID}`,
    text: "The problem counts again.",
    verb: "Unmute",
    done: `Unmuted ${problem.ID}`,
    run: () => setMute(problem, "0"),
  });
}
