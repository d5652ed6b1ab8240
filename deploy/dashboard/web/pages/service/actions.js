// The changes that a user can make to a service.

/** @import { Revision, Service } from "../../api/types" */
import { edit, post } from "../../api/client.js";
import { useResource } from "../../api/resource.js";
import { counted, imageName } from "../../model/format.js";
import { isJob } from "../../model/health.js";
import { action, loaded, notice } from "../../parts/basics.js";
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
    service.Mode === "replicated" && action("Scale", () => scale(service)),
    action("Change image", () => changeImage(service)),
    isJob(service)
      ? action("Run now", () => runNow(service), "primary")
      : action("Restart", () => restart(service)),
    !isJob(service) && action("Roll back", () => rollBack(service)),
    verb && action(verb, () => steer(service, verb), "primary"),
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
function restart({ ID, Name }) {
  ask({
    title: `Restart ${Name}`,
    text: "All tasks are replaced as the service's update settings say. An image that is in no registry is updated to the last build of its tag.",
    verb: "Restart",
    done: `Restarting ${Name}`,
    run: () => post(`/shoal/v1/services/${ID}/restart`),
  });
}

/** @param {Service} service */
function runNow({ ID, Name, RunState }) {
  // If a run begins while the dialog is open, the manager refuses, and stops nothing unasked.
  const replaces = RunState === "running";

  ask({
    title: `Run ${Name}`,
    text: replaces
      ? "The job is running. Its tasks are stopped, and a new run begins."
      : "A run begins now. The schedule stays as it is.",
    verb: replaces ? "Stop and run again" : "Run",
    done: `Running ${Name}`,
    run: () => post(`/shoal/v1/services/${ID}/run${replaces ? "?replace=1" : ""}`),
  });
}

/** @param {Service} service */
function changeImage({ ID, Name, Image }) {
  ask({
    title: `Change the image of ${Name}`,
    text: "The tasks are replaced as the service's update settings say.",
    fields: field("Image", { defaultValue: imageName(Image), pattern: "\\s*\\S+\\s*" }),
    verb: "Update",
    done: `Updating ${Name}`,
    run: (value) => edit({ SetImage: { Service: ID, Image: value("Image") } }),
  });
}

/**
 * Without a revision, the dialog offers all earlier ones, first the one that `service rollback` takes.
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
  return loaded(history, (all) => {
    const earlier = all.slice(0, -1).reverse();
    return revisionChoice([
      ...earlier.filter((one) => one.IsRollbackTarget),
      ...earlier.filter((one) => !one.IsRollbackTarget),
    ]);
  });
}

/** @param {Revision[]} revisions */
function revisionChoice(revisions) {
  if (revisions.length === 0) return notice("idle", "The service has no earlier revision.");

  return choice(
    "Revision",
    revisions.map(({ Number: number, Spec, Outcome }) => [
      String(number),
      `${number} · ${imageName(Spec.TaskTemplate.ContainerSpec.Image)} · ${Outcome}`,
    ]),
  );
}
