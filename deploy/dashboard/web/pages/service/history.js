/** @import { Revision, Service } from "../../api/types" */
import { useResource } from "../../api/resource.js";
import { changedSettings } from "../../model/changes.js";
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
        Changes: (revision) => changes(all[all.indexOf(revision) - 1], revision),
        Created: (revision) => ago(revision.CreatedAt),
        Action: (revision) =>
          revision === all.at(-1)
            ? muted("Current")
            : button("Restore", () => rollBack(service, revision), "small"),
      },
    }),
  );
}

/**
 * @param {Revision | undefined} before
 * @param {Revision} after
 */
function changes(before, after) {
  return before && chips(changedSettings(before.Spec, after.Spec));
}
