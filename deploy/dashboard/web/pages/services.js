/** @import { Service } from "../api/types" */
import { capitalized, count, counted } from "../model/format.js";
import { healthOf, isJob, urgentFirst } from "../model/health.js";
import { badge, bar, image, link, muted, pageHeader } from "../parts/basics.js";
import { html } from "../parts/html.js";
import { table } from "../parts/table.js";

/** @param {Service[]} services */
export function servicesPage(services) {
  const text = `${counted(services.length, "service")}, problems first`;
  return [pageHeader("Services", { text }), serviceTable("All services", services)];
}

/**
 * @param {string} title
 * @param {Service[]} services
 */
export function serviceTable(title, services) {
  const stacks = new Set(services.map((service) => service.Stack));

  return table({
    title,
    wideOnly: ["Mode", "Stack"],
    rows: urgentFirst(services, healthOf),
    whenEmpty: "No services yet. Start one with “shoal service create” or “shoal stack deploy”.",
    identify: (service) => service.ID,
    search: (service) => [service.Name, service.Image, service.Mode, healthOf(service).label],
    columns: {
      Name: (service) => link(service.Name, "services", service.Name),
      State: (service) => badge(healthOf(service)),
      Tasks: replicas,
      Image: (service) => image(service.Image),
      Mode: (service) => muted(modeName(service)),
      ...(stacks.size > 1 && { Stack: ({ Stack }) => Stack && link(Stack, "stacks", Stack) }),
    },
  });
}

/** @param {Service} service */
export const modeName = (service) => capitalized(service.Mode.replace("-", " "));

/** @param {Service} service */
function replicas(service) {
  if (isJob(service)) return `${count(service.CompletedTasks)} completed`;

  const { RunningTasks: running, DesiredTasks: desired } = service;
  const tone = running < desired ? "warn" : "good";
  return html`<span class="gauge"
    >${bar(running, desired, tone)}${count(running)} / ${count(desired)}</span
  >`;
}
