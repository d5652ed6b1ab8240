// The hosts that the cluster serves, with their tasks and certificates.

/** @import { Certificate, Route, Routes, Service } from "../api/types" */
/** @import { View } from "../parts/html.js" */
import { useResource } from "../api/resource.js";
import { abridged, counted } from "../model/format.js";
import { certificateHealth, expiry, readiness } from "../model/routes.js";
import { annotated, badge, link, loaded, muted, notice, pageHeader } from "../parts/basics.js";
import { html } from "../parts/html.js";
import { table } from "../parts/table.js";

const MAX_NOTICES = 3;

/** @type {Record<string, (route: Route) => View>} */
const COLUMNS = {
  Route: ({ URL }) => html`<code>${URL}</code>`,
  Target: ({ RedirectsTo, Service, Port }) =>
    annotated(
      link(Service, "services", Service),
      RedirectsTo ? `redirect to ${RedirectsTo}` : `port ${Port}`,
    ),
  Tasks: (route) => badge(readiness(route)),
  Certificate: ({ Certificate }) => (Certificate ? certificate(Certificate) : muted("None")),
};

export function RoutesPage() {
  const resource = useResource("/shoal/v1/routes");
  const { Routes = [], ServingNodes = 0 } = resource.data ?? {};
  const text =
    Routes.length > 0
      ? `Served on the ports 443 and 80 of ${counted(ServingNodes, "node")}`
      : "Hosts and paths that lead to services";

  return [
    pageHeader("Routes", { text }),
    loaded(resource, (data) => [
      troubles(data),
      table({
        title: "All routes",
        rows: Routes,
        whenEmpty: "No service has a route. Add one with “shoal service update --route”.",
        search: (route) => [route.URL, route.Service, route.Certificate?.State],
        columns: COLUMNS,
      }),
    ]),
  ];
}

/**
 * Shows nothing for a service without routes, and with a daemon that lacks them.
 * @param {{service: Service}} props
 */
export function RoutesOfService({ service }) {
  const { data } = useResource("/shoal/v1/routes?service=*", service.ID);
  if (!data?.Routes.length) return null;

  return [
    troubles(data),
    table({ title: "Routes", rows: data.Routes, whenEmpty: "", columns: COLUMNS }),
  ];
}

/**
 * The message of a certificate names its host, the cause and the next step.
 * @param {Routes} list
 */
function troubles({ Routes, Warnings }) {
  const all = Routes.flatMap(({ Certificate }) => (Certificate?.Message ? [Certificate] : []));
  all.sort((a, b) => Number(b.IsFailing) - Number(a.IsFailing));
  const distinct = [...new Map(all.map((one) => [one.Message, one])).values()];
  const others = distinct.length - MAX_NOTICES;

  return [
    notice("bad", abridged(Warnings)),
    distinct
      .slice(0, MAX_NOTICES)
      .map((one) => notice(one.IsFailing ? "warn" : "busy", one.Message)),
    others > 0 && notice("idle", `\`shoal route ls\` explains ${counted(others, "more host")}.`),
  ];
}

/** @param {Certificate} one */
function certificate(one) {
  const now = Date.now();
  const facts = [one.Issuer, one.ExpiresAt && expiry(one.ExpiresAt, now)];
  return annotated(badge(certificateHealth(one, now)), facts.filter(Boolean).join(", "));
}
