/** @import { Exposure, ServiceExposure } from "../api/types" */
/** @import { Tone } from "../model/health.js" */
import { COSTLY_PAUSE_MS, useResource } from "../api/resource.js";
import { abridged, capitalized, count } from "../model/format.js";
import {
  ago,
  annotated,
  badge,
  link,
  loaded,
  muted,
  notice,
  pageHeader,
  sentence,
} from "../parts/basics.js";
import { table } from "../parts/table.js";

const SEVERITIES = ["critical", "high", "medium", "low", "unknown", "negligible"];

/** @type {Record<string, Tone>} */
const TONES = { critical: "bad", high: "bad", medium: "warn" };

const NO_RESULT =
  "Nothing has been checked yet. This manager needs advisories: see `shoal advisory`.";

export function SecurityPage() {
  const exposure = useResource("/shoal/v1/exposure", "", COSTLY_PAUSE_MS);

  return [
    pageHeader("Security", {
      text: "Known vulnerabilities in running images. Accepted ones are left out.",
    }),
    loaded(exposure, (data) =>
      data.Advisories.length === 0
        ? notice("warn", NO_RESULT)
        : [notice("warn", exposure.error), services(data), vulnerabilities(data), advisories(data)],
    ),
  ];
}

/** @type {(severity: string, label: string) => import("../parts/html.js").View} */
const rated = (severity, label) => badge({ tone: TONES[severity] ?? "idle", label });

/** @type {(a: ServiceExposure, b: ServiceExposure) => number} */
function worstFirst(a, b) {
  const differences = SEVERITIES.map((one) => (b.Counts[one] ?? 0) - (a.Counts[one] ?? 0));
  return differences.find(Boolean) ?? b.Gaps.length - a.Gaps.length;
}

/** @param {ServiceExposure} service */
function counts({ Counts, Gaps }) {
  const present = SEVERITIES.filter((severity) => Counts[severity]);
  if (present.length === 0) return muted(Gaps.length > 0 ? "Unknown" : "None known");
  return present.map((one) => [rated(one, `${count(Counts[one] ?? 0)} ${one}`), " "]);
}

/** @param {ServiceExposure} service */
function completeness({ Gaps, Notes }) {
  const state = Gaps.length > 0 ? badge({ tone: "warn", label: "Incomplete" }) : muted("Complete");
  const remarks = [...Gaps, ...Notes];
  return remarks.length > 0 ? annotated(state, sentence(abridged(remarks))) : state;
}

/** @param {Exposure} exposure */
function services({ Services }) {
  return table({
    title: "Running services",
    rows: [...Services].sort(worstFirst),
    whenEmpty: "No service has a running task.",
    identify: ({ Name }) => Name,
    search: ({ Name }) => [Name],
    columns: {
      Name: ({ Name }) => link(Name, "services", Name),
      Vulnerabilities: counts,
      Scan: completeness,
    },
  });
}

/** @param {Exposure} exposure */
function vulnerabilities({ Vulnerabilities, OmittedVulnerabilities: omitted }) {
  return table({
    title: "Vulnerabilities",
    rows: Vulnerabilities.map(({ Vulnerability, Services }) => ({ ...Vulnerability, Services })),
    whenEmpty: "No advisory affects the packages that were checked.",
    aside: omitted > 0 && muted(`“shoal service scan” lists ${count(omitted)} more`),
    search: Object.values,
    columns: {
      ID: (found) => annotated(found.ID, found.Summary),
      Severity: ({ Severity }) => rated(Severity, capitalized(Severity)),
      Package: (found) => annotated(found.Package, found.Version),
      Fix: (found) => found.FixedVersion ?? muted("None"),
      Services: (found) =>
        found.Services.map((name, index) => [index > 0 && ", ", link(name, "services", name)]),
    },
  });
}

/** @param {Exposure} exposure */
function advisories({ Advisories }) {
  return table({
    title: "Advisories",
    rows: Advisories,
    whenEmpty: "No advisories.",
    columns: {
      Ecosystem: (set) => set.Ecosystem,
      Records: (set) => count(set.Advisories),
      Newest: (set) => [
        ago(set.ModifiedAt),
        " ",
        set.IsOld && badge({ tone: "warn", label: "Old" }),
      ],
    },
  });
}
