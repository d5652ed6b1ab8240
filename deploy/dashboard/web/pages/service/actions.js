// The changes that a user can make to a service.

/** @import { Revision, Service } from "../../api/types" */
import { edit, post } from "../../api/client.js";
import { useResource } from "../../api/resource.js";
import { counted, withoutDigest } from "../../model/format.js";
import { isJob } from "../../model/health.js";
import { button, loaded, notice } from "../../parts/basics.js";
import { ask, choice, field } from "../../parts/dialog.js";
import { h } from "../../parts/html.js";

const STEERING = {
  Promote: "The update goes on from the canaries to all tasks.",
  Pause: "No further tasks are replaced until you resume.",
  Resume: "The remaining tasks are replaced.",
};

/** @param {Service} service */
export function serviceActions(service) {
  const verb = steering(service);
  return [
    service.Mode === "replicated" && button("Scale", () => scale(service)),
    button("Change image", () => changeImage(service)),
    !isJob(service) && button("Roll back", () => rollBack(service)),
    verb && button(verb, () => steer(service, verb), "primary"),
  ];
}

/** @param {Service} service */
function steering({ Update }) {
  if (Update?.Hold === "canary") return "Promote";
  if (Update?.State.endsWith("paused")) return "Resume";
  return Update && !Update.State.endsWith("completed") ? "Pause" : null;
}

/** @type {(service: Service, verb: keyof typeof STEERING) => void} */
function steer({ ID, Name }, verb) {
  ask({
    title: `${verb} the rollout of ${Name}`,
    text: STEERING[verb],
    verb,
    done: `${verb}d the rollout of ${Name}`,
    run: () => post(`/shoal/v1/services/${ID}/${verb.toLowerCase()}`),
  });
}

/** @param {Service} service */
function scale({ ID, Name, DesiredTasks }) {
  ask({
    title: `Scale ${Name}`,
    text: `The service has ${counted(DesiredTasks, "replica")} now.`,
    fields: field("Replicas", { type: "number", min: 0, defaultValue: String(DesiredTasks) }),
    verb: "Scale",
    done: `Scaling ${Name}`,
    run: (value) => edit({ Scale: { Service: ID, Replicas: Number(value("Replicas")) } }),
  });
}

/** @param {Service} service */
function changeImage({ ID, Name, Image }) {
  ask({
    title: `Change the image of ${Name}`,
    text: "The tasks are replaced as the service's update settings say.",
    fields: field("Image", { defaultValue: withoutDigest(Image), pattern: "\\s*\\S+\\s*" }),
    verb: "Update",
    done: `Updating ${Name}`,
    run: (value) => edit({ SetImage: { Service: ID, Image: value("Image") } }),
  });
}

/**
 * Without a revision, the dialog offers all earlier ones.
 * @type {(service: Service, revision?: Revision) => void}
 */
export function rollBack({ ID, Name }, revision) {
  ask({
    title: `Roll back ${Name}`,
    text: "The service gets the settings of an earlier revision, and keeps its number of replicas.",
    fields: revision ? revisionChoice([revision]) : h(EarlierRevisions, { id: ID }),
    verb: "Roll back",
    done: `Rolling back ${Name}`,
    async run(value) {
      const number = Number(value("Revision"));
      if (!number) throw new Error("No revision is selected.");
      return post(`/shoal/v1/services/${ID}/rollback?to=${number}`);
    },
  });
}

/** @param {{id: string}} props */
function EarlierRevisions({ id }) {
  const history = useResource("/shoal/v1/services/*/history", id);
  return loaded(history, (all) => revisionChoice(all.slice(0, -1).reverse()));
}

/** @param {Revision[]} revisions */
function revisionChoice(revisions) {
  if (revisions.length === 0) return notice("idle", "The service has no earlier revision.");

  return choice(
    "Revision",
    revisions.map(({ Number: number, Spec, Outcome }) => [
      String(number),
      `${number} · ${withoutDigest(Spec.TaskTemplate.ContainerSpec.Image)} · ${Outcome}`,
    ]),
  );
}
