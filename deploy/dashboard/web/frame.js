// The navigation and the state of the connection, which surround every page.

/** @import { Caller, Summary } from "./api/types" */
/** @import { View } from "./parts/html.js" */
import { useEffect } from "preact/hooks";
import { objectFeed, taskFeed } from "./api/events.js";
import { useResource } from "./api/resource.js";
import { capitalized, count } from "./model/format.js";
import { concerns, isProblem } from "./model/health.js";
import { AuditPage } from "./pages/audit.js";
import { EventsPage } from "./pages/events.js";
import { NodePage } from "./pages/node.js";
import { nodesPage } from "./pages/nodes.js";
import { OverviewPage } from "./pages/overview.js";
import { RoutesPage } from "./pages/routes.js";
import { SecurityPage } from "./pages/security.js";
import { ServicePage } from "./pages/service.js";
import { servicesPage } from "./pages/services.js";
import { StacksPage } from "./pages/stacks.js";
import { VolumesPage } from "./pages/volumes.js";
import { href, loaded, notFound } from "./parts/basics.js";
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
  "events",
  "audit",
];
const CALLER_PAUSE_MS = 60_000;

const focusPage = () => document.querySelector("main")?.focus({ preventScroll: true });

/** @param {{path: string[]}} props */
export function Frame({ path: [section = "overview", id = "", tab = ""] }) {
  const summary = useResource("/shoal/v1/summary");
  const caller = useResource("/shoal/v1/whoami", "", CALLER_PAUSE_MS).data;
  const interrupted = objectFeed.interruption.use();
  const outage = summary.error ?? interrupted;

  useEffect(() => objectFeed.follow(), []);
  useEffect(() => taskFeed.follow(), []);
  useEffect(() => {
    document.title = `${document.querySelector("h1")?.textContent ?? "Dashboard"} · Shoal`;
    scrollTo(0, 0);
    if (!document.activeElement?.closest("main, dialog")) focusPage();
  }, [section, id, Boolean(summary.data)]);

  return html`
    <button class="skip" onClick=${focusPage}>Skip to the content</button>
    <aside class="sidebar">
      <a class="brand" href="#/"><img src="/logo.svg" alt="" width="28" height="28" />Shoal</a>
      <nav aria-label="Main">${navigation(section, summary.data)}</nav>
      <footer>
        ${caller && identity(caller)}
        <span class="key ${outage ? "bad" : "good"}">${outage ? "Offline" : "Live"}</span>
      </footer>
    </aside>
    <div class="content">
      ${outage && summary.data && outageBanner(outage)}
      <main key="${section}/${id}" tabindex="-1">
        ${loaded(summary, (data) => page(data, section, id, tab))}
      </main>
    </div>
    ${h(Dialogs, { isViewer: caller?.Role === "viewer" })}
  `;
}

/** @type {(summary: Summary, section: string, id: string, tab: string) => View} */
function page(summary, section, id, tab) {
  switch (section) {
    case "overview":
      return h(OverviewPage, { summary });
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
      if (!id) return nodesPage(summary.Nodes);
      const node = summary.Nodes.find((one) => one.ID === id);
      return node ? h(NodePage, { node }) : notFound("node", id);
    }
    case "volumes":
      return h(VolumesPage, null);
    case "security":
      return h(SecurityPage, null);
    case "events":
      return h(EventsPage, null);
    case "audit":
      return h(AuditPage, null);
    default:
      return notFound("page", section);
  }
}

/** @type {(current: string, summary?: Summary) => View} */
function navigation(current, summary) {
  const problems = summary ? concerns(summary, []).filter((one) => isProblem(one.health)) : [];

  return SECTIONS.map((section) => {
    const own = problems.filter((problem) => `${problem.kind}s` === section).length;
    return html`<a href=${href(section)} aria-current=${section === current ? "page" : null}>
      ${icon(section)}${capitalized(section)}
      ${own > 0 && html`<span class="count" title="With problems">${count(own)}</span>`}
    </a>`;
  });
}

/** @param {Caller} caller */
function identity({ Name, Role, Stacks }) {
  const scope = Stacks.length > 0 ? ` of ${Stacks.join(", ")}` : "";
  return html`<p><strong>${Name}</strong><small>${capitalized(Role)}${scope}</small></p>`;
}

/** @param {string} reason */
function outageBanner(reason) {
  return html`<div class="outage bad" role="alert">
    <strong>Connection lost.</strong> This page shows the last known state.
    <small>${capitalized(reason)}</small>
  </div>`;
}
