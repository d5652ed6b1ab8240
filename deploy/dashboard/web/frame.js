// The navigation and the state of the connection, which surround every page.

/** @import { Caller, Problem, Summary } from "./api/types" */
/** @import { Resource } from "./api/resource.js" */
/** @import { View } from "./parts/html.js" */
import { useEffect, useState } from "preact/hooks";
import { about, isHosted, signOut } from "./api/client.js";
import { objectFeed, taskFeed } from "./api/events.js";
import { useResource } from "./api/resource.js";
import { capitalized, count } from "./model/format.js";
import { healthOf, urgentFirst } from "./model/health.js";
import { ofSection } from "./model/problems.js";
import { AuditPage } from "./pages/audit.js";
import { DoctorPage } from "./pages/doctor.js";
import { EventsPage } from "./pages/events.js";
import { NodePage } from "./pages/node.js";
import { NodesPage } from "./pages/nodes.js";
import { OverviewPage } from "./pages/overview.js";
import { RoutesPage } from "./pages/routes.js";
import { SecurityPage } from "./pages/security.js";
import { ServicePage } from "./pages/service.js";
import { servicesPage } from "./pages/services.js";
import { StacksPage } from "./pages/stacks.js";
import { VolumePage } from "./pages/volume.js";
import { VolumesPage } from "./pages/volumes.js";
import { button, href, loaded, notFound } from "./parts/basics.js";
import { Dialogs } from "./parts/dialog.js";
import { h, html } from "./parts/html.js";
import { icon } from "./parts/icons.js";

/** @type {import("./parts/icons.js").Icon[]} */
const SECTIONS = [
  "overview",
  "services",
  "stacks",
  "routes",
  "nodes",
  "volumes",
  "security",
  "doctor",
  "events",
  "audit",
];
const CALLER_PAUSE_MS = 60_000;

/** No event announces a problem, so the two times add up to the period of a poll. */
const PROBLEMS_PAUSE_MS = 1000;
const PROBLEMS_QUIET_MS = 4000;

/**
 * The data that the frame reads for all pages. `role` is absent until the daemon has told it.
 * @typedef {{name: string, summary: Summary, problems: Resource<Problem[]>, role?: string}} Cluster
 */

const focusPage = () => document.querySelector("main")?.focus({ preventScroll: true });

/** @param {{path: string[]}} props */
export function Frame({ path: [section = "overview", id = "", tab = ""] }) {
  const summary = useResource("/shoal/v1/summary");
  const caller = useResource("/shoal/v1/whoami", "", CALLER_PAUSE_MS).data;
  const problems = useResource("/shoal/v1/problems", "", PROBLEMS_PAUSE_MS, PROBLEMS_QUIET_MS);
  const [name, setName] = useState("");
  const interrupted = objectFeed.interruption.use();
  const outage = summary.error ?? interrupted;

  useEffect(
    () =>
      void about().then(
        ({ Name }) => setName(Name),
        () => {},
      ),
    [Boolean(outage)],
  );
  useEffect(() => objectFeed.follow(), []);
  useEffect(() => taskFeed.follow(), []);
  useEffect(() => {
    const title = document.querySelector("h1")?.textContent ?? (id || "Dashboard");
    document.title = `${title} · ${name || "Shoal"}`;
    scrollTo(0, 0);
    if (!document.activeElement?.closest("main, dialog")) focusPage();
  }, [section, id, name, Boolean(summary.data)]);

  return html`
    <button class="skip" onClick=${focusPage}>Skip to the content</button>
    <aside class="sidebar">
      <a class="brand" href="#/"><img src="/logo.svg" alt="" width="28" height="28" />Shoal</a>
      <nav aria-label="Main">${navigation(section, problems.data ?? [])}</nav>
      <footer>
        ${caller && identity(caller)}
        <span class="key ${outage ? "bad" : "good"}">${outage ? "Offline" : "Live"}</span>
        ${isHosted && button("Sign out", signOut, "small")}
      </footer>
    </aside>
    <div class="content">
      ${outage && summary.data && outageBanner(outage)}
      <main key="${section}/${id}" tabindex="-1">
        ${loaded(summary, (data) => page({ name, summary: data, problems, role: caller?.Role }, section, id, tab))}
      </main>
    </div>
    ${h(Dialogs, { isViewer: caller?.Role === "viewer" })}
  `;
}

/** @type {(cluster: Cluster, section: string, id: string, tab: string) => View} */
function page({ name, summary, problems, role }, section, id, tab) {
  switch (section) {
    case "overview":
      return h(OverviewPage, { name, summary, problems, linked: id, isAdmin: role === "admin" });
    case "services": {
      if (!id) return servicesPage(summary.Services);
      const service = summary.Services.find((one) => one.Name === id || one.ID === id);
      return service ? h(ServicePage, { key: service.ID, service, tab }) : notFound("service", id);
    }
    case "stacks":
      return h(StacksPage, { services: summary.Services, name: id });
    case "routes":
      return h(RoutesPage, null);
    case "nodes": {
      if (!id) return h(NodesPage, { nodes: summary.Nodes });
      // A problem names its node. If a machine has joined anew, the problem is that of its lost namesake.
      const named = summary.Nodes.filter((one) => one.ID === id || one.Name === id);
      const [node] = urgentFirst(named, healthOf);
      return node ? h(NodePage, { key: node.ID, node }) : notFound("node", id);
    }
    case "volumes":
      if (!id) return h(VolumesPage, null);
      return h(VolumePage, { name: id, id: tab, nodes: summary.Nodes, role });
    case "security":
      return h(SecurityPage, null);
    case "doctor":
      return h(DoctorPage, null);
    case "events":
      return h(EventsPage, { nodes: summary.Nodes });
    case "audit":
      return h(AuditPage, null);
    default:
      return notFound("page", section);
  }
}

/** @type {(current: string, problems: Problem[]) => View} */
function navigation(current, problems) {
  return SECTIONS.map((section) => {
    const own = ofSection(problems, section);
    const tone = own.some((problem) => problem.Urgency === "bad") ? "bad" : "warn";
    return html`<a href=${href(section)} aria-current=${section === current ? "page" : null}>
      ${icon(section)}${capitalized(section)}
      ${own.length > 0 && html`<span class="count ${tone}" title="Problems">${count(own.length)}</span>`}
    </a>`;
  });
}

/** @param {Caller} caller */
function identity({ Name, Role, Stacks }) {
  const scope = Stacks.length > 0 ? ` of ${Stacks.join(", ")}` : "";
  return html`<p>
    <strong>${Name}</strong><small>${capitalized(Role)}${scope}${isHosted && ", read-only"}</small>
  </p>`;
}

/** @param {string} reason */
function outageBanner(reason) {
  return html`<div class="outage bad" role="alert">
    <strong>Connection lost.</strong> This page shows the last known state.
    <small>${capitalized(reason)}</small>
  </div>`;
}
