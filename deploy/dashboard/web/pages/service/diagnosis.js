// The findings of `shoal service why`.

/** @import { Finding, Service } from "../../api/types" */
import { COSTLY_PAUSE_MS, useResource } from "../../api/resource.js";
import { card, loaded, sentence } from "../../parts/basics.js";
import { html } from "../../parts/html.js";

const TONES = { problem: "bad", waiting: "busy", note: "idle" };

/** @param {{service: Service}} props */
export function Diagnosis({ service }) {
  const why = useResource("/shoal/v1/services/*/why", service.ID, COSTLY_PAUSE_MS);
  if (why.data?.Findings.length === 0) return null;

  return card(
    "Diagnosis",
    loaded(why, ({ Findings }) => Findings.map(finding)),
  );
}

/** @param {Finding} found */
function finding({ Severity, Message, Advice, Exclusions, Evidence }) {
  return html`<div class="finding">
    <h3 class="key ${TONES[Severity]}">${sentence(Message)}</h3>
    ${Exclusions.map((exclusion) => html`<p>${exclusion.Message}</p>`)}
    ${output("Output of the health check", Evidence?.HealthCheck?.Output)}
    ${output("Last lines of the log", Evidence?.LogLines.join("\n"))}
    ${[Evidence?.Error, Advice].map((text) => text && html`<p class="muted">${sentence(text)}</p>`)}
  </div>`;
}

/**
 * @param {string} title
 * @param {string | undefined} text
 */
function output(title, text) {
  return (
    text &&
    html`<small>${title}</small>
      <pre>${text}</pre>`
  );
}
