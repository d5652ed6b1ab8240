import { COSTLY_PAUSE_MS, useResource } from "../api/resource.js";
import { abridged } from "../model/format.js";
import { outcome } from "../model/health.js";
import { annotated, badge, loaded, moment, muted, notice, pageHeader } from "../parts/basics.js";
import { table } from "../parts/table.js";

export function AuditPage() {
  const audit = useResource("/shoal/v1/audit?limit=500", "", COSTLY_PAUSE_MS);

  return [
    pageHeader("Audit", { text: "Changes, terminals and refusals, by user" }),
    loaded(audit, ({ Entries, Warnings }) => [
      notice("warn", audit.error ?? abridged(Warnings)),
      table({
        title: "Latest entries",
        rows: [...Entries].sort((a, b) => Date.parse(b.Time) - Date.parse(a.Time)),
        whenEmpty: "No entries yet.",
        search: Object.values,
        columns: {
          Time: (entry) => moment(entry.Time),
          User: (entry) => [entry.User, " ", muted(entry.Role)],
          Action: (entry) => entry.Action,
          Object: (entry) => entry.Object,
          Outcome: (entry) => annotated(badge(outcome(entry.Outcome)), entry.Reason),
          Node: (entry) => entry.Node,
        },
      }),
    ]),
  ];
}
