// The findings of `shoal doctor`, with a card for each check.

/** @import { DoctorFinding, DoctorReport } from "../api/types" */
/** @import { View } from "../parts/html.js" */
import { useState } from "preact/hooks";
import { useAnswer } from "../api/resource.js";
import { capitalized, counted } from "../model/format.js";
import { badge, loaded, notice, objectName, pageHeader, withCode } from "../parts/basics.js";
import { html } from "../parts/html.js";
import { list } from "../parts/list.js";

const TONES = { error: "bad", warning: "warn", note: "idle" };
const FIRST_OBJECTS = 3;

export function DoctorPage() {
  const [round, setRound] = useState(0);
  const report = useAnswer("/shoal/v1/doctor", "", round);
  const again = html`<button disabled=${report.isBusy} onClick=${() => setRound(round + 1)}>
    ${report.isBusy ? "Checking…" : "Check again"}
  </button>`;

  return [
    pageHeader("Doctor", {
      text: report.data ? tally(report.data) : "Checks of the machines and the settings",
      actions: again,
    }),
    loaded(report, ({ Findings }) =>
      Findings.length === 0 ? notice("good", "The doctor has found nothing.") : checks(Findings),
    ),
  ];
}

/** @param {DoctorReport} report */
function tally({ Nodes, Findings }) {
  const groups = [...new Map(Findings.map((one) => [one.Check, one])).values()];
  const counts = Object.keys(TONES).map((severity) =>
    counted(groups.filter((one) => one.Severity === severity).length, severity),
  );
  return `${counts.join(", ")} · ${counted(Nodes.length, "node")} checked`;
}

/** @param {DoctorFinding[]} findings */
function checks(findings) {
  const kinds = new Map(findings.map((one) => [one.Check, one]));

  return [...kinds.values()].map(({ Check, Severity, Message }) =>
    list({
      title: capitalized(Message.replace(/`([^`]*)`/g, "“$1”")),
      items: findings.filter((one) => one.Check === Check),
      first: FIRST_OBJECTS,
      show: entry,
      aside: [
        html`<code class="muted">${Check}</code>`,
        badge({ tone: TONES[Severity], label: capitalized(Severity) }),
      ],
    }),
  );
}

/** @param {DoctorFinding} finding */
function entry({ Object: object, Detail, Cure, FileCure, RestartsTasks }) {
  const place = object.Kind === "node" ? "on this node" : "on a manager";
  const restart = RestartsTasks && badge({ tone: "warn", label: "Restarts tasks" });

  return html`<article class="cure">
    <p>${objectName(object)}</p>
    <div>
      ${Detail && html`<p>${withCode(Detail)}</p>`}
      ${command(["Cure, in the stack's file ", restart], FileCure)}
      ${command(FileCure ? `Until the next deployment, ${place}` : [`Cure, ${place} `, restart], Cure)}
    </div>
  </article>`;
}

/** @type {(caption: View, text: string | undefined) => View} */
function command(caption, text) {
  return text && [html`<small>${caption}</small>`, html`<pre class="command">${text}</pre>`];
}
