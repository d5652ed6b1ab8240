/** @import { Revision, Service } from "../../api/types" */
import { useResource } from "../../api/resource.js";
import { outcome } from "../../model/health.js";
import { ago, annotated, badge, button, chips, image, loaded, muted } from "../../parts/basics.js";
import { table } from "../../parts/table.js";
import { rollBack } from "./actions.js";

/** @param {{service: Service}} props */
export function History({ service }) {
  return loaded(useResource("/shoal/v1/services/*/history", service.ID), (all) =>
    table({
      title: "Revisions",
      rows: [...all].reverse(),
      whenEmpty: "No revisions.",
      identify: (revision) => revision.Number,
      columns: {
        Revision: (revision) => `#${revision.Number}`,
        Outcome: (revision) => annotated(badge(outcome(revision.Outcome)), revision.Message),
        Image: (revision) => image(revision.Spec.TaskTemplate.ContainerSpec.Image),
        Changes: changes,
        Created: (revision) => ago(revision.CreatedAt),
        Action: (revision) =>
          revision === all.at(-1)
            ? muted("Current")
            : button("Restore", () => rollBack(service, revision), "small"),
      },
    }),
  );
}

/** @param {Revision} revision */
function changes({ Changes }) {
  // Daemons up to 0.3 send no changes.
  if (Changes === undefined) return muted("Unknown");
  return chips([...new Set(Changes?.map(({ Field }) => Field.replace(/\..*/, "")))]);
}
