// All stacks, or one stack with its services and revisions.

/** @import { Service, Stack, StackRevision } from "../api/types" */
/** @import { View } from "../parts/html.js" */
import { post } from "../api/client.js";
import { useResource } from "../api/resource.js";
import { counted } from "../model/format.js";
import { healthOf, outcome, stackHealth, urgentFirst } from "../model/health.js";
import { authorName } from "../model/settings.js";
import {
  ago,
  annotated,
  badge,
  action,
  chips,
  link,
  loaded,
  muted,
  notFound,
  notice,
  pageHeader,
} from "../parts/basics.js";
import { ask, choice } from "../parts/dialog.js";
import { h, html } from "../parts/html.js";
import { table } from "../parts/table.js";
import { serviceTable } from "./services.js";

/** @param {{services: Service[], name: string}} props */
export function StacksPage({ services, name }) {
  return loaded(useResource("/shoal/v1/stacks"), (stacks) => {
    if (!name) return allStacks(stacks, services);

    const stack = stacks.find((one) => one.Name === name);
    return stack ? oneStack(stack, members(stack, services)) : notFound("stack", name);
  });
}

/** @type {(stack: Stack, services: Service[]) => Service[]} */
const members = (stack, services) => services.filter((service) => service.Stack === stack.Name);

/** @type {(stacks: Stack[], services: Service[]) => View} */
function allStacks(stacks, services) {
  return [
    pageHeader("Stacks", { text: counted(stacks.length, "stack") }),
    table({
      title: "All stacks",
      rows: urgentFirst(stacks, stackHealth),
      whenEmpty: "No stacks yet. Deploy a Compose file with “shoal stack deploy”.",
      identify: (stack) => stack.Name,
      search: (stack) => [stack.Name, stack.State],
      columns: {
        Name: (stack) => link(stack.Name, "stacks", stack.Name),
        Deployment: (stack) => annotated(badge(stackHealth(stack)), stack.Message),
        Services: (stack) => tally(members(stack, services)),
        Revision: (stack) => stack.Revision > 0 && `#${stack.Revision}`,
      },
    }),
  ];
}

/** @param {Service[]} services */
function tally(services) {
  const states = urgentFirst(services, healthOf).map(healthOf);
  const tones = new Map(states.map((state) => [state.label, state.tone]));
  const keys = [...tones].map(([label, tone]) => {
    const size = states.filter((state) => state.label === label).length;
    return html`<span class="key ${tone}">${size} ${label.toLowerCase()}</span>`;
  });
  return html`<span class="row">${keys}</span>`;
}

/** @type {(stack: Stack, services: Service[]) => View} */
function oneStack(stack, services) {
  const isManaged = stack.Revision > 0;
  const waiting = stack.Services.filter((one) => one.Phase === "waiting" && one.Message);

  return [
    pageHeader(stack.Name, {
      parent: link("Stacks", "stacks"),
      status: badge(stackHealth(stack)),
      text: isManaged ? `Revision ${stack.Revision}` : "Only “shoal stack deploy” keeps revisions.",
    }),
    notice("bad", stack.Message),
    waiting.map((one) => notice("busy", `Service ${one.Name}: ${one.Message}`)),
    serviceTable("Services", services),
    isManaged && h(History, { stack }),
  ];
}

/** @param {{stack: Stack}} props */
function History({ stack }) {
  return loaded(useResource("/shoal/v1/stacks/*/history", stack.Name), (all) =>
    table({
      title: "Revisions",
      rows: [...all].reverse(),
      whenEmpty: "No revisions.",
      identify: (revision) => revision.Number,
      columns: {
        Revision: (one) =>
          annotated(`#${one.Number}`, one.RollbackTo && `restores #${one.RollbackTo}`),
        Outcome: (one) => annotated(badge(outcome(one.State)), one.Message),
        Changes: (one) => [
          one.ChangeMessage && html`<p>${one.ChangeMessage}</p>`,
          chips(one.ChangedServices),
        ],
        Author: (one) => authorName(one),
        Created: (one) => ago(one.CreatedAt),
        Action: (one) =>
          one.Number === stack.Revision
            ? muted("Current")
            : action("Restore", () => rollBack(stack, one), "small"),
      },
    }),
  );
}

/** @type {(stack: Stack, revision: StackRevision) => void} */
function rollBack({ Name }, revision) {
  ask({
    title: `Roll back ${Name}`,
    text: `The services and configs of the stack return to revision ${revision.Number}.`,
    fields: choice("Secrets", [
      ["0", "Keep their newer contents"],
      ["1", "Restore their old contents (--with-secrets)"],
    ]),
    verb: "Roll back",
    done: `Rolling back ${Name}`,
    run(value) {
      const query = `to=${revision.Number}&with-secrets=${value("Secrets")}`;
      return post(`/shoal/v1/stacks/${encodeURIComponent(Name)}/rollback?${query}`);
    },
  });
}
