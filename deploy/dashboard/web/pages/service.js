// One service. Its tabs and actions are in the folder of the same name.

/** @import { Service, Tasks } from "../api/types" */
/** @import { View } from "../parts/html.js" */
import { isHosted } from "../api/client.js";
import { useResource } from "../api/resource.js";
import { capitalized } from "../model/format.js";
import { healthOf, isJob, isProblem } from "../model/health.js";
import { badge, href, image, link, loaded, pageHeader } from "../parts/basics.js";
import { h, html } from "../parts/html.js";
import { TaskTable } from "../parts/tasks.js";
import { RoutesOfService } from "./routes.js";
import { serviceActions } from "./service/actions.js";
import { Diagnosis } from "./service/diagnosis.js";
import { History } from "./service/history.js";
import { Logs } from "./service/logs.js";
import { rollout } from "./service/rollout.js";
import { runs } from "./service/runs.js";
import { settings } from "./service/settings.js";
import { TerminalTab } from "./service/terminal.js";
import { UsageCharts } from "./service/usage.js";
import { modeName } from "./services.js";

const TABS = ["status", "logs", ...(isHosted ? [] : ["terminal"]), "history"];

/** @param {{service: Service, tab: string}} props */
export function ServicePage({ service, tab }) {
  const tasks = useResource("/shoal/v1/services/*/tasks", service.ID);
  const current = TABS.includes(tab) ? tab : "status";
  const tabs = TABS.map(
    (name) =>
      html`<a
        href=${href("services", service.Name, name)}
        aria-current=${name === current ? "page" : null}
        >${capitalized(name)}</a
      >`,
  );

  return [
    pageHeader(service.Name, {
      parent: service.Stack
        ? [link("Stacks", "stacks"), link(service.Stack, "stacks", service.Stack)]
        : link("Services", "services"),
      status: badge(healthOf(service)),
      text: [modeName(service), " · ", image(service.Image)],
      actions: serviceActions(service),
    }),
    html`<nav class="tabs" aria-label="Service">${tabs}</nav>`,
    loaded(tasks, (data) => content(current, service, data)),
  ];
}

/** @type {(tab: string, service: Service, tasks: Tasks) => View} */
function content(tab, service, tasks) {
  if (tab === "logs") return h(Logs, { service, tasks: tasks.Tasks });
  if (tab === "terminal") return h(TerminalTab, { tasks: tasks.Tasks });
  if (tab === "history") return h(History, { service });
  return h(Status, { service, tasks });
}

/** @param {{service: Service, tasks: Tasks}} props */
function Status({ service, tasks }) {
  const details = useResource("/services/*", service.ID);

  // The card of the rollout explains an update that only waits for the user.
  const isOnlyHeld = service.Update?.Hold && !service.Error;
  const isAbsent = !isJob(service) && service.DesiredTasks > 0 && service.RunningTasks === 0;
  return [
    (isAbsent || (isProblem(healthOf(service)) && !isOnlyHeld)) && h(Diagnosis, { service }),
    isJob(service) && details.data && runs(details.data),
    rollout(service, tasks),
    h(RoutesOfService, { service }),
    h(UsageCharts, { service }),
    loaded(details, (data) => settings(service, data)),
    h(TaskTable, { tasks, of: "service" }),
  ];
}
