// The settings and the details of a service. Of secrets and configs, only the names show.

/** @import { FileTarget, Mount, Service, ServiceDetails } from "../../api/types" */
/** @import { View } from "../../parts/html.js" */
import { amounts, mountSource } from "../../model/settings.js";
import { ago, card, chips, facts, labels, link, muted } from "../../parts/basics.js";
import { html } from "../../parts/html.js";

/** @type {(service: Service, details: ServiceDetails) => View} */
export function settings(service, { Spec, Endpoint, CreatedAt }) {
  const { ContainerSpec, Resources, Placement } = Spec.TaskTemplate;
  const { Mounts, Secrets, Configs } = ContainerSpec;

  const ofTasks = facts({
    Mounts: Mounts?.map(mount),
    Secrets: Secrets?.map((one) => file(one.SecretName, one.File, "/run/secrets/")),
    ...(Configs && { Configs: Configs.map((one) => file(one.ConfigName, one.File, "/")) }),
    Limits: amounts(Resources?.Limits),
    Reserved: amounts(Resources?.Reservations),
    Constraints: chips(Placement?.Constraints),
  });
  const ofService = facts({
    ID: html`<code>${service.ID}</code>`,
    Image: html`<code>${service.Image}</code>`,
    Ports: chips(
      Endpoint.Ports?.map(
        (port) => `${port.PublishedPort ?? "any"} → ${port.TargetPort}/${port.Protocol}`,
      ),
    ),
    Labels: labels(Spec.Labels),
    Created: ago(CreatedAt),
  });
  return html`<div class="columns">${card("Settings", ofTasks)}${card("Details", ofService)}</div>`;
}

/** @param {Mount} one */
function mount(one) {
  const { Type, Source, Target, ReadOnly, VolumeOptions } = one;
  // The page of volumes has neither templates nor the volumes of plugins and file servers.
  const isListed = Type === "volume" && Source?.match(/^[\w.-]+$/) && !VolumeOptions?.DriverConfig;
  const source = isListed ? link(Source, "volumes", Source ?? "") : mountSource(one);
  const notes = [Type === "bind" && "of the host", ReadOnly && "read-only"].filter(Boolean);

  return html`<p>${source} ${muted("at")} <code>${Target}</code> ${muted(notes.join(", "))}</p>`;
}

/** @type {(name: string, target: FileTarget | null | undefined, folder: string) => View} */
function file(name, target, folder) {
  const path = target?.Name.startsWith("/") ? target.Name : folder + (target?.Name ?? name);
  return html`<p>${name} ${muted("at")} <code>${path}</code></p>`;
}
