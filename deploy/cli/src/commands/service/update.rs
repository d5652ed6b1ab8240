//! The `service update` command.

use std::collections::BTreeSet;

use anyhow::bail;
use clap::Args;
use shoal_api_types::capability::{self, is_reset};
use shoal_api_types::{
    Accepted, ContainerSpec, Document, FileTarget, GenericResource, Labels, Mount, PortConfig,
    Preference, Service, ServiceSpec, TaskSpec, Ulimit,
};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::escape;
use shoal_proto::extension::ports::{ALL_PORTS, PUBLISH_ON};
use shoal_render::output;

use super::create::{Resolved, with_tag};
use super::flags::SpecFlags;
use super::progress::OldTasks;
use super::spec::{self, edit, parse_all};
use super::{references, routes};
use crate::commands::backup::accept::confirm_end;
use crate::parse::message::MessageFlag;
use crate::parse::{limit, mount, pair, words};

/// Update a service
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = "Examples:
  shoal service update --image web:2 --update-parallelism 2 --update-delay 5s web
  shoal service update --env-add COLOR=blue --publish-add 8081:81 web
  shoal service update --force web          replace all tasks, even without a change")]
pub(crate) struct UpdateArgs {
    /// Service image
    #[arg(long)]
    image: Option<String>,
    /// Arguments of the service's command
    #[arg(long, value_name = "COMMAND")]
    args: Option<String>,
    /// Force update even if no changes require it
    #[arg(long)]
    force: bool,
    /// Roll back to the previous specification
    #[arg(long)]
    rollback: bool,
    #[command(flatten)]
    message: MessageFlag,
    /// Add or update an environment variable
    #[arg(long, value_name = "KEY=VALUE")]
    env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "KEY")]
    env_rm: Vec<String>,
    /// Add or update a service label
    #[arg(long, value_name = "KEY=VALUE")]
    label_add: Vec<String>,
    /// Remove a label by its key
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Add or update a container label
    #[arg(long, value_name = "KEY=VALUE")]
    container_label_add: Vec<String>,
    /// Remove a container label by its key
    #[arg(long, value_name = "KEY")]
    container_label_rm: Vec<String>,
    /// Add or update a published port
    #[arg(long, value_name = "PORT")]
    publish_add: Vec<String>,
    /// Remove a published port by its target port
    #[arg(long, value_name = "PORT")]
    publish_rm: Vec<String>,
    /// Add a route, or replace the one with its host and path
    #[arg(long, value_name = "[http://]HOST[/PATH]:PORT")]
    route_add: Vec<String>,
    /// Remove a route
    #[arg(long, value_name = "HOST[/PATH]")]
    route_rm: Vec<String>,
    /// Add a network
    #[arg(long, value_name = "NETWORK")]
    network_add: Vec<String>,
    /// Remove a network
    #[arg(long, value_name = "NETWORK")]
    network_rm: Vec<String>,
    /// Add or update a mount on a service
    #[arg(long, value_name = "MOUNT", value_parser = mount::mount)]
    mount_add: Vec<Mount>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "PATH")]
    mount_rm: Vec<String>,
    /// Add or update a placement constraint
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_add: Vec<String>,
    /// Remove a constraint
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_rm: Vec<String>,
    /// Add a placement preference
    #[arg(long, value_name = "PREFERENCE")]
    placement_pref_add: Vec<String>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE")]
    placement_pref_rm: Vec<String>,
    /// Add or update a secret on a service
    #[arg(long, value_name = "SECRET")]
    secret_add: Vec<String>,
    /// Remove a secret
    #[arg(long, value_name = "SECRET")]
    secret_rm: Vec<String>,
    /// Add or update a config file on a service
    #[arg(long, value_name = "CONFIG")]
    config_add: Vec<String>,
    /// Remove a config
    #[arg(long, value_name = "CONFIG")]
    config_rm: Vec<String>,
    /// Add Linux capabilities
    #[arg(long, value_name = "CAP")]
    cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long, value_name = "CAP")]
    cap_drop: Vec<String>,
    /// Add or update a custom DNS server
    #[arg(long, value_name = "IP")]
    dns_add: Vec<String>,
    /// Remove a custom DNS server
    #[arg(long, value_name = "IP")]
    dns_rm: Vec<String>,
    /// Add or update a DNS option
    #[arg(long, value_name = "OPTION")]
    dns_option_add: Vec<String>,
    /// Remove a DNS option
    #[arg(long, value_name = "OPTION")]
    dns_option_rm: Vec<String>,
    /// Add or update a custom DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_rm: Vec<String>,
    /// Add a supplementary user group to the container
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// Remove a previously added supplementary user group from the container
    #[arg(long, value_name = "GROUP")]
    group_rm: Vec<String>,
    /// Add a custom host-to-IP mapping ("host:ip")
    #[arg(long, value_name = "HOST:IP", value_parser = limit::extra_host)]
    host_add: Vec<(String, String)>,
    /// Remove a custom host-to-IP mapping ("host:ip"), or all mappings of a host
    #[arg(long, value_name = "HOST[:IP]", value_parser = removed_host)]
    host_rm: Vec<(String, String)>,
    /// Add or update a sysctl option
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair::check)]
    sysctl_add: Vec<String>,
    /// Remove a sysctl option
    #[arg(long, value_name = "KEY")]
    sysctl_rm: Vec<String>,
    /// Add or update a ulimit option
    #[arg(long, value_name = "ULIMIT", value_parser = limit::ulimit)]
    ulimit_add: Vec<Ulimit>,
    /// Remove a ulimit option
    #[arg(long, value_name = "NAME")]
    ulimit_rm: Vec<String>,
    /// Add a generic resource
    #[arg(long, value_name = "NAME=N")]
    generic_resource_add: Vec<String>,
    /// Remove a generic resource
    #[arg(long, value_name = "NAME")]
    generic_resource_rm: Vec<String>,
    #[command(flatten)]
    spec: SpecFlags,
    /// Service name or ID
    service: String,
}

impl UpdateArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let service = context.service(&self.service).await?;
        let mut body = service.spec.clone();
        let resolved = Resolved {
            networks: references::networks(context, &self.network_add).await?,
            secrets: references::secrets(context, &self.secret_add).await?,
            configs: references::configs(context, &self.config_add).await?,
            removed_networks: references::ids_of_networks(context, &self.network_rm, &body).await?,
        };
        output::warnings(&pair::repeated_labels(&self.label_add));
        output::warnings(&pair::repeated_labels(&self.container_label_add));
        self.apply(&mut body, &resolved)?;
        if self.rollback && body != service.spec {
            bail!("other flags may not be combined with --rollback");
        }
        if self.image.is_some() {
            super::pin_image(context, &self.spec, &mut body).await;
        }

        let login = super::registry_auth(context, &self.spec, &body).await;
        let old = OldTasks::of(context, &service, &body, self.spec.detach).await?;
        send(
            context,
            &service,
            body,
            UpdateOptions {
                rollback: self.rollback,
                login,
                message: self.message.message.clone(),
                lifted: self.lifted(),
            },
        )
        .await?;
        confirm_end(context, &service.id, self.spec.settings.ended()).await?;
        output::line(&self.service)?;
        if self.spec.detach {
            return Ok(());
        }

        if self.rollback {
            return super::progress::wait_for_rollback(context, &service.id, self.spec.quiet).await;
        }

        super::progress::wait(context, &service.id, &old, self.spec.quiet).await
    }

    /// Returns the guards that the flags name. The cluster may have them although the spec does not.
    fn lifted(&self) -> Vec<String> {
        let mut lifted = routes::lifted(&self.route_add, &self.route_rm);
        lifted.extend(self.spec.settings.lifted_ports());
        if self.label_rm.iter().any(|label| label == PUBLISH_ON) {
            lifted.push(ALL_PORTS.to_owned());
        }
        lifted
    }

    /// Applies the flags to a service's spec.
    pub(super) fn apply(&self, body: &mut ServiceSpec, resolved: &Resolved) -> anyhow::Result<()> {
        spec::apply(body, &self.spec)?;
        merge_map(&mut body.labels, &self.label_add, &self.label_rm);
        routes::change(&mut body.labels, &self.route_add, &self.route_rm)?;
        body.task_template.force_update += u64::from(self.force);
        networks(body, resolved);
        self.container(body.container_mut())?;
        self.files(body.container_mut(), resolved);
        self.placement(&mut body.task_template)?;
        self.ports(body)
    }

    fn container(&self, container: &mut ContainerSpec) -> anyhow::Result<()> {
        if let Some(image) = &self.image {
            container.image = with_tag(image);
        }

        if let Some(arguments) = &self.args {
            container.args = words::words(arguments).map_err(anyhow::Error::msg)?;
        }

        let targets = self.mount_add.iter().map(|mount| &mount.target);
        if targets.collect::<BTreeSet<_>>().len() < self.mount_add.len() {
            bail!("duplicate mount target");
        }

        let target = |mount: &Mount| mount.target.clone();
        merge(
            &mut container.mounts,
            &self.mount_add,
            &self.mount_rm,
            target,
        );

        let added = pair::environment(&self.env_add, &[])?;
        merge(&mut container.env, &added, &self.env_rm, |entry| {
            pair::split(entry).0
        });
        merge_texts(&mut container.groups, &self.group_add, &self.group_rm);
        merge_map(
            &mut container.labels,
            &self.container_label_add,
            &self.container_label_rm,
        );

        edit(&mut container.dns_config, |dns| {
            merge_texts(&mut dns.nameservers, &self.dns_add, &self.dns_rm);
            merge_texts(&mut dns.options, &self.dns_option_add, &self.dns_option_rm);
            merge_texts(&mut dns.search, &self.dns_search_add, &self.dns_search_rm);
        });
        self.remove_hosts(container);
        merge_texts(&mut container.hosts, &spec::hosts(&self.host_add), &[]);

        // As with docker, a value after the name is ignored.
        let removed = Vec::from_iter(pair::labels(&self.sysctl_rm).into_keys());
        merge_map(&mut container.sysctls, &self.sysctl_add, &removed);

        let removed = Vec::from_iter(self.ulimit_rm.iter().map(|name| name.to_ascii_lowercase()));
        let name = |limit: &Ulimit| limit.name.to_ascii_lowercase();
        merge(&mut container.ulimits, &self.ulimit_add, &removed, name);

        self.capabilities(container);
        Ok(())
    }

    /// Applies `--host-rm`. A line of `Hosts` is an address with one or more names.
    fn remove_hosts(&self, container: &mut ContainerSpec) {
        if self.host_rm.is_empty() {
            return;
        }
        let mut lines = Vec::new();
        for line in &container.hosts {
            let (address, names) = line.split_once(' ').unwrap_or((line.as_str(), ""));
            let stays = |name: &&str| {
                let mut removed = self.host_rm.iter();
                !removed.any(|one| one.0 == *name && (one.1.is_empty() || one.1 == address))
            };
            let names = Vec::from_iter(names.split_whitespace().filter(stays));
            if !names.is_empty() {
                lines.push(format!("{address} {}", names.join(" ")));
            }
        }
        container.hosts = lines;
    }

    /// Removes secrets and configs by their names. An added one replaces the one in the same file.
    fn files(&self, container: &mut ContainerSpec, resolved: &Resolved) {
        fn path(file: Option<&FileTarget>) -> String {
            file.map(|file| file.name.clone()).unwrap_or_default()
        }

        let secrets = &mut container.secrets;
        secrets.retain(|one| !self.secret_rm.contains(&one.secret_name));
        merge(secrets, &resolved.secrets, &[], |one| {
            path(one.file.as_ref())
        });

        let configs = &mut container.configs;
        configs.retain(|one| !self.config_rm.contains(&one.config_name));
        merge(configs, &resolved.configs, &[], |one| {
            path(one.file.as_ref())
        });
    }

    fn placement(&self, task: &mut TaskSpec) -> anyhow::Result<()> {
        let add = parse_all(&self.placement_pref_add, spec::preference)?;
        let remove = Vec::from_iter(self.placement_pref_rm.iter().map(|one| pair::split(one).1));
        edit(&mut task.placement, |placement| {
            merge_texts(
                &mut placement.constraints,
                &self.constraint_add,
                &self.constraint_rm,
            );
            merge(&mut placement.preferences, &add, &remove, descriptor);
        });

        let add = parse_all(&self.generic_resource_add, spec::generic_resource)?;
        let remove = &self.generic_resource_rm;
        edit(&mut task.resources, |resources| {
            edit(&mut resources.reservations, |amount| {
                merge(&mut amount.generic_resources, &add, remove, resource_kind);
            });
        });
        Ok(())
    }

    fn ports(&self, body: &mut ServiceSpec) -> anyhow::Result<()> {
        let add = parse_all(&self.publish_add, spec::ports)?.concat();
        let mut ports = body.endpoint_spec.clone().unwrap_or_default().ports;
        for flag in &self.publish_rm {
            for port in spec::ports(flag)? {
                // A mode that the flag does not name only matters if it tells two ports apart.
                let is_exact = flag.contains("mode=")
                    || ports
                        .iter()
                        .any(|one| port_in_mode(one) == port_in_mode(&port));
                let key = if is_exact { port_in_mode } else { target_port };
                ports.retain(|one| key(one) != key(&port));
            }
        }
        merge(&mut ports, &add, &[], published_port);

        let mut seen = BTreeSet::new();
        for port in ports.iter().filter(|port| port.published_port > 0) {
            if !seen.insert(published_port(port)) {
                bail!("conflicting port mapping: each port can be published only once");
            }
        }

        edit(&mut body.endpoint_spec, |endpoint| endpoint.ports = ports);
        Ok(())
    }

    fn capabilities(&self, container: &mut ContainerSpec) {
        if self.cap_add.is_empty() && self.cap_drop.is_empty() {
            return;
        }

        let (add, drop) = capability::effective(&self.cap_add, &self.cap_drop);
        let current =
            |names: &[String], flags: &[String]| match flags.iter().any(|flag| is_reset(flag)) {
                true => Vec::new(),
                false => names
                    .iter()
                    .map(|name| capability::full_name(name))
                    .collect(),
            };
        let added = current(&container.capability_add, &self.cap_add);
        let dropped = current(&container.capability_drop, &self.cap_drop);

        // As in docker, `--cap-add` of a dropped capability only removes it from `CapabilityDrop`,
        // and `--cap-drop` of an added capability only removes it from `CapabilityAdd`.
        let next = |old: &[String], new: &[String], taken_back: &[String], other: &[String]| {
            let kept = old.iter().filter(|name| !taken_back.contains(name));
            let new = new.iter().filter(|name| !other.contains(name));
            kept.chain(new)
                .cloned()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect::<Vec<_>>()
        };

        container.capability_add = next(&added, &add, &drop, &dropped);
        container.capability_drop = next(&dropped, &drop, &add, &added);
    }
}

fn networks(body: &mut ServiceSpec, resolved: &Resolved) {
    if resolved.networks.is_empty() && resolved.removed_networks.is_empty() {
        return;
    }

    let mut networks = body.attachments().to_vec();
    networks.retain(|old| !resolved.removed_networks.contains(&old.target));

    // The name alone does not take away the aliases and options of an attached network.
    let mut added = resolved.networks.clone();
    added.retain(|new| {
        let is_bare = new.aliases.is_empty() && new.driver_opts.is_empty();
        !is_bare || networks.iter().all(|old| old.target != new.target)
    });
    merge(&mut networks, &added, &[], |one| one.target.clone());

    // The list outside of the template would take effect if the template's list became empty.
    body.networks.clear();
    body.task_template.networks = networks;
}

/// Removes the entries whose keys are in `remove`, then adds the entries of `add`. An added entry
/// replaces an entry with the same key.
fn merge<T: Clone>(entries: &mut Vec<T>, add: &[T], remove: &[String], key: fn(&T) -> String) {
    entries.retain(|entry| !remove.contains(&key(entry)));
    for entry in add {
        let place = entries.iter().position(|old| key(old) == key(entry));
        entries.retain(|old| key(old) != key(entry));
        entries.insert(place.unwrap_or(entries.len()), entry.clone());
    }
}

fn merge_texts(entries: &mut Vec<String>, add: &[String], remove: &[String]) {
    merge(entries, add, remove, String::clone);
}

fn merge_map(map: &mut Labels, add: &[String], remove: &[String]) {
    map.retain(|key, _| !remove.contains(key));
    map.extend(pair::labels(add));
}

fn descriptor(preference: &Preference) -> String {
    let spread = preference.spread.clone();
    spread.unwrap_or_default().spread_descriptor
}

fn resource_kind(resource: &GenericResource) -> String {
    let discrete = resource.discrete_resource_spec.clone();
    discrete.unwrap_or_default().kind
}

/// Parses a value of `--host-rm`. Without an address, the address in the result is empty.
fn removed_host(text: &str) -> Result<(String, String), String> {
    if text.contains([':', '=']) {
        limit::extra_host(text)
    } else {
        Ok((text.to_owned(), String::new()))
    }
}

fn target_port(port: &PortConfig) -> String {
    format!("{}/{}", port.target_port, port.protocol)
}

fn port_in_mode(port: &PortConfig) -> String {
    format!("{} {}", target_port(port), port.publish_mode == "host")
}

/// Returns the key that identifies a `PortConfig`: its `PublishedPort` if this port is fixed,
/// otherwise its `TargetPort`.
fn published_port(port: &PortConfig) -> String {
    match port.published_port {
        0 => format!("target {}", target_port(port)),
        published => format!("published {published}/{}", port.protocol),
    }
}

/// The parts of an update beside the spec.
#[derive(Default)]
pub(super) struct UpdateOptions {
    pub(super) rollback: bool,
    pub(super) login: Option<String>,
    pub(super) message: Option<String>,
    /// The routes and ports whose guards the update lifts.
    pub(super) lifted: Vec<String>,
}

/// Updates a service with a new spec and prints the daemon's warnings. Members of the old spec that
/// this program does not know are sent back unchanged.
pub(super) async fn send(
    context: &Context,
    service: &Document<Service>,
    spec: ServiceSpec,
    options: UpdateOptions,
) -> anyhow::Result<()> {
    output::warnings(&submit(context, service, spec, options).await?);
    Ok(())
}

/// Like [`send`], but returns the daemon's warnings instead of printing them.
pub(super) async fn submit(
    context: &Context,
    service: &Document<Service>,
    spec: ServiceSpec,
    options: UpdateOptions,
) -> anyhow::Result<Vec<String>> {
    let changed = Service {
        spec,
        ..Service::clone(service)
    };
    let body = service.spec_json_of(&changed)?;

    let request = context
        .client
        .post(format!("/services/{}/update", escape(&service.id)));
    let lifted = (!options.lifted.is_empty()).then(|| options.lifted.join(","));
    let request = request
        .query("version", service.meta.version.index)
        .query("cluster-tags", 1)
        // As from `docker service update`, this tells the cluster that the spec is no file's.
        .query("registryAuthFrom", "spec")
        .query_some("lift", lifted)
        .query_some("message", options.message)
        .query_some("rollback", options.rollback.then_some("previous"));
    let request = request.header(AUTH_HEADER, options.login).body(body);
    Ok(request.decode::<Accepted>().await?.warnings)
}
