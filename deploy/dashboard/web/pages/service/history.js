/** @import { Revision, Service, SpecChange } from "../../api/types" */
import { isHosted } from "../../api/client.js";
import { useResource } from "../../api/resource.js";
import { outcome } from "../../model/health.js";
import { authorName, difference } from "../../model/settings.js";
import { ago, annotated, badge, action, image, loaded, muted } from "../../parts/basics.js";
import { html } from "../../parts/html.js";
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
      wideOnly: isHosted ? ["Action"] : [],
      columns: {
        Revision: (revision) => `#${revision.Number}`,
        Outcome: (revision) => annotated(badge(outcome(revision.Outcome)), revision.Message),
        Changes: (revision) => [
          revision.ChangeMessage && html`<p>${revision.ChangeMessage}</p>`,
          changes(revision),
        ],
        Author: (revision) => authorName(revision),
        Created: (revision) => ago(revision.CreatedAt),
        Action: (revision) =>
          revision === all.at(-1)
            ? muted("Current")
            : action("Restore", () => rollBack(service, revision), "small"),
      },
    }),
  );
}

/** @param {Revision} revision */
function changes({ Changes, Spec }) {
  const name = image(Spec.TaskTemplate.ContainerSpec.Image);
  if (Changes === null) return annotated(name, "The oldest revision in the list");
  if (Changes.length === 0) return annotated(name, "Only hidden values have changed");

  return html`<div class="differences">${Changes.map(change)}</div>`;
}

/** @param {SpecChange} one */
function change(one) {
  const { field, removed, added } = difference(one);
  return html`<div>
    <span>${field}</span>
    ${removed.map((text) => html`<del class="bad">${text}</del>`)}
    ${added.map((text) => html`<ins class="good">${text}</ins>`)}
  </div>`;
}
