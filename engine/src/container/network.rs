//! Connects containers to networks and disconnects them. The record keeps the requested settings of
//! each network and, while the container runs, the addresses that the network has assigned.

mod assigned;
mod attachment;
pub(crate) mod bandwidth;
mod connection;
pub(crate) mod delivery;
pub(crate) mod endpoint;
pub(crate) mod files;
pub(crate) mod former;
pub(crate) mod host;
mod instance;
pub(crate) mod links;
mod names;
pub mod ports;
pub(crate) mod sockets;
pub(crate) mod teardown;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_runtime::capabilities;

pub(crate) use assigned::{fill, recall, settle_connection};
use assigned::{store, store_ports};
pub(crate) use attachment::{
    forget_cluster, hold, join_step, joins_cluster, lost, lost_networks, regain, rename_attachments,
};
pub(crate) use connection::{connect, disconnect};
use names::primary;
pub(crate) use names::replace_ids;

use self::teardown::Teardowns;
use super::instance::Container;
use super::lifecycle::Phase;
use super::record::Record;
use crate::engine::Inner;
use shoal_model::{EndpointSettings, HostConfig, NetworkingConfig};
use shoal_network::{
    EndpointInfo, EndpointOptions, OverlayAttachment, PortPublish, Sandbox, SandboxOptions,
    SandboxUser,
};

/// Network namespace that a container uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A network namespace of its own, connected to these networks in this order. Cluster networks
    /// of a task are not in the list.
    Own(Vec<String>),
    /// The host's network namespace.
    Host,
    /// The network namespace of the container with this id or name.
    Shared(String),
}

/// Returns the name of the network that a network mode selects. The mode `default` selects the
/// default bridge.
pub(crate) fn network_of(mode: &str) -> &str {
    match mode {
        "" | "default" => "bridge",
        other => other,
    }
}

/// Returns which network namespace the container uses.
pub(crate) fn mode(record: &Record) -> Mode {
    let mode = record.host_config.network_mode.as_str();
    if let Some(other) = mode.strip_prefix("container:") {
        return Mode::Shared(other.to_owned());
    }
    if mode == "host" {
        return Mode::Host;
    }
    let primary = primary(record);
    let mut networks: Vec<String> = primary.map(str::to_owned).into_iter().collect();
    let cluster = |name: &str| {
        record
            .internal
            .attachments
            .iter()
            .any(|attachment| attachment.network_name == name)
    };

    networks.extend(
        record
            .networks
            .keys()
            .filter(|name| Some(name.as_str()) != primary && !cluster(name))
            .cloned(),
    );

    networks.retain(|name| !cluster(name));
    Mode::Own(networks)
}

/// Returns the networks of a new container, by name, with the requested settings for each.
///
/// # Errors
/// The request names networks that its network mode excludes, or its settings are invalid.
pub(crate) fn initial(
    mode: &str,
    disabled: bool,
    networking: &NetworkingConfig,
    on_cluster: &[String],
) -> Result<BTreeMap<String, EndpointSettings>, Failure> {
    let mut networks = BTreeMap::new();
    if disabled || mode.starts_with("container:") {
        return Ok(networks);
    }
    let mut asked = networking.endpoints_config.clone().unwrap_or_default();
    if let Some(settings) = asked.remove("default") {
        asked.insert("bridge".to_owned(), settings);
    }
    let exclusive = matches!(mode, "host" | "none");
    if exclusive && asked.keys().any(|name| name != mode) {
        return Err(Failure::conflict(
            "container cannot be connected to network endpoints: host or none network mode",
        ));
    }

    for (name, settings) in asked {
        let settings =
            settings.ok_or_else(|| Failure::invalid(format!("no EndpointSettings for {name}")))?;
        networks.insert(name, settings);
    }

    for name in on_cluster {
        networks.entry(name.clone()).or_default();
    }
    // As in dockerd, the mode selects the network only if the request names none. A task on cluster
    // networks does not need the default bridge, because the gateway bridge connects it to the
    // outside.
    if networks.is_empty() {
        networks.insert(network_of(mode).to_owned(), EndpointSettings::default());
    }

    for (name, settings) in &networks {
        endpoint::check(name, settings)?;
    }
    Ok(networks)
}

/// Checks the addresses that a new container asks for against the subnets of its networks.
pub(crate) fn check_addresses(
    inner: &Inner,
    networks: &BTreeMap<String, EndpointSettings>,
) -> Result<(), Failure> {
    for (name, settings) in networks {
        for address in endpoint::fixed_addresses(settings) {
            if !attachment::is_doubtful(inner, name) {
                let checked = inner.networks.check_address(name, address);
                checked.map_err(|failure| endpoint::invalid(name, &failure.message))?;
            }
        }
    }
    Ok(())
}

/// Returns the DNS settings and link names of a container's network sandbox. For settings that the
/// container does not have, returns the daemon's defaults.
pub(crate) fn sandbox_options(inner: &Inner, record: &Record) -> SandboxOptions {
    let host = &record.host_config;
    let defaults = &inner.options.containers;
    let or = |mine: &Option<Vec<String>>, default: &Vec<String>| {
        mine.as_ref()
            .filter(|mine| !mine.is_empty())
            .unwrap_or(default)
            .clone()
    };

    SandboxOptions {
        name: record.name.clone(),
        dns: or(&host.dns, &defaults.dns),
        dns_search: or(&host.dns_search, &defaults.dns_search),
        dns_options: or(&host.dns_options, &defaults.dns_options),
        links: links::names(record),
        without_ipv6: ipv6_switches(&record.host_config).any(|value| value == "1"),
        creates_links: creates_links(host),
        bandwidth: bandwidth::limit(host),
        is_task: record.internal.task.is_some(),
    }
}

/// When the runtime has to set a container's network sysctls.
pub(crate) enum Sysctls {
    /// Links take the defaults over when they arrive, and the sysctls of their endpoints come last.
    BeforeLinks,
    /// A sysctl names a link such as `eth0`.
    AfterLinks,
}

/// Returns `None` if a container has no network sysctls.
pub(crate) fn sysctls_order(host: &HostConfig) -> Option<Sysctls> {
    let names = host.sysctls.iter().flatten();
    let mut order = None;
    for (name, _) in names {
        match name.split(['.', '/']).collect::<Vec<_>>()[..] {
            ["net", _, "conf" | "neigh", link, ..] if !["all", "default", "lo"].contains(&link) => {
                return Some(Sysctls::AfterLinks);
            }
            ["net", ..] => order = Some(Sysctls::BeforeLinks),
            _ => {}
        }
    }
    order
}

/// Returns the values of the container's sysctls that say if new links have IPv6.
fn ipv6_switches(host: &HostConfig) -> impl Iterator<Item = &String> {
    let value = move |link| {
        host.sysctls
            .as_ref()?
            .get(&format!("net.ipv6.conf.{link}.disable_ipv6"))
    };
    ["all", "default"].into_iter().filter_map(value)
}

fn decides_on_ipv6(host: &HostConfig) -> bool {
    ipv6_switches(host).next().is_some()
}

fn creates_links(host: &HostConfig) -> bool {
    let added = host.cap_add.as_deref().unwrap_or_default();
    host.privileged || capabilities::includes(added, "CAP_NET_ADMIN")
}

/// Returns the network sandbox for a container that is about to start, and creates it unless
/// another container owns it. `None` selects the host's network.
#[tracing::instrument(level = "debug", skip_all)]
pub(crate) async fn namespace(
    inner: &Arc<Inner>,
    record: &Record,
) -> Result<Option<Sandbox>, Failure> {
    match mode(record) {
        Mode::Host => Ok(None),
        Mode::Own(_) => {
            inner.teardowns.of(&record.id).await;
            let options = sandbox_options(inner, record);
            let user = user_namespace(inner, record)?;
            Ok(Some(
                inner
                    .networks
                    .create_sandbox(&record.id, options, user)
                    .await?,
            ))
        }
        Mode::Shared(other) => {
            let other = inner.containers.find_donor(&other, "network namespace")?;
            let phase = other.phase();
            if phase == Phase::Restarting {
                return Err(Failure::conflict(format!(
                    "cannot join network namespace of container: Container {} is restarting, wait \
                     until the container is running",
                    other.id
                )));
            }
            if !phase.has_process() {
                return Err(Failure::conflict(format!(
                    "cannot join network namespace of a non running container: container {} is {}",
                    other.record().name,
                    phase.into_str()
                )));
            }
            let other = owner(inner, &other);
            if mode(&other.record()) == Mode::Host {
                return Ok(None);
            }
            // Fail if there is no sandbox, because the container would otherwise use the host's
            // network.
            let missing = || {
                Failure::conflict(format!(
                    "container {} has no network namespace to join",
                    other.id
                ))
            };
            let sandbox = inner.networks.sandbox(&other.id).ok_or_else(missing)?;
            if inner.id_map(&record.host_config).is_some() {
                if sandbox.user.is_none() {
                    return Err(other_user_namespace("network", &other.id));
                }
                share_users(inner, record, sandbox.user.as_deref())?;
            }
            if creates_links(&record.host_config) && !decides_on_ipv6(&other.record().host_config) {
                inner.networks.expect_links(&other.id).await?;
            }
            Ok(Some(sandbox))
        }
    }
}

/// Selects the user namespace that owns the container's network namespace. As in dockerd, a
/// container that shares its PID or IPC namespace with another container also shares the other
/// container's user namespace.
fn user_namespace(inner: &Arc<Inner>, record: &Record) -> Result<SandboxUser, Failure> {
    let host = &record.host_config;
    if inner.id_map(host).is_none() {
        return Ok(SandboxUser::Host);
    }
    let Some(first) = donors(inner, record)?.into_iter().next() else {
        return Ok(SandboxUser::Own);
    };
    let user = first
        .user
        .ok_or_else(|| other_user_namespace(first.what, &first.id))?;
    share_users(inner, record, Some(&user))?;
    Ok(SandboxUser::Of(user))
}

/// Container that shares its PID or IPC namespace with another container.
struct Donor {
    what: &'static str,
    id: String,
    user: Option<PathBuf>,
}

/// Returns the containers whose PID or IPC namespace the container uses.
fn donors(inner: &Arc<Inner>, record: &Record) -> Result<Vec<Donor>, Failure> {
    let host = &record.host_config;
    let modes = [
        (&host.pid_mode, "PID namespace"),
        (&host.ipc_mode, "IPC namespace"),
    ];

    let shared = modes
        .into_iter()
        .filter_map(|(mode, what)| Some((mode.strip_prefix("container:")?, what)));
    let look = |(other, what): (&str, &'static str)| {
        let other = owner(inner, &inner.containers.find_donor(other, what)?);
        let user = inner
            .networks
            .sandbox(&other.id)
            .and_then(|sandbox| sandbox.user);
        Ok(Donor {
            what,
            id: other.id.clone(),
            user,
        })
    };

    shared.map(look).collect()
}

/// Fails if the container shares the PID or IPC namespace of a container that is in another user
/// namespace than `user`.
fn share_users(inner: &Arc<Inner>, record: &Record, user: Option<&Path>) -> Result<(), Failure> {
    match donors(inner, record)?
        .iter()
        .find(|donor| donor.user.as_deref() != user)
    {
        None => Ok(()),
        Some(Donor { what, id, .. }) => Err(Failure::conflict(format!(
            "cannot share the {what} of container {id}: it is in another user namespace"
        ))),
    }
}

fn other_user_namespace(what: &str, id: &str) -> Failure {
    Failure::conflict(format!(
        "cannot share the {what} of container {id}: it is in the host's user namespace"
    ))
}

/// Returns the container that owns the network namespace used by `container`. This is `container`
/// itself unless it shares the network of another container, which may in turn share that of a third.
pub(crate) fn owner(inner: &Arc<Inner>, container: &Arc<Container>) -> Arc<Container> {
    let mut owner = Arc::clone(container);
    // Containers that refer to each other by name can form a ring.
    let mut seen = BTreeSet::new();
    loop {
        let Mode::Shared(other) = mode(&owner.record()) else {
            break;
        };
        match inner.containers.find(&other) {
            Ok(next) if seen.insert(other) => owner = next,
            _ => break,
        }
    }
    owner
}

/// Connects a container's sandbox to its networks, publishes its ports, and stores the assigned
/// addresses in its record.
#[tracing::instrument(level = "debug", skip_all)]
pub(crate) async fn attach(inner: &Arc<Inner>, container: &Arc<Container>) -> Result<(), Failure> {
    let asked = Vec::from_iter(container.record().networks.keys().cloned());
    for name in asked {
        attachment::resolve(inner, container, &name).await?;
    }
    names::replace_prefixes(inner, &mut container.record());
    let record = container.record().clone();
    let Mode::Own(networks) = mode(&record) else {
        host::connect(inner, container);
        return Ok(());
    };

    names::check_ids(inner, &record)?;
    let mut publish = ports::publish_list(&record.config, &record.host_config)?;
    let mut got = Vec::new();
    let (instances, overlays): (Vec<_>, Vec<_>) = (record.internal.attachments.iter())
        .partition(|asked| inner.networks.has_instances(asked.network));
    // These networks come first, because their default route makes the gateway network needless.
    for asked in instances {
        let name = &asked.network_name;
        got.push(instance::attach(inner, &record, name, asked.network, Vec::new()).await?);
    }
    if !overlays.is_empty() {
        let attachments: Vec<OverlayAttachment> = overlays
            .into_iter()
            .map(|asked| overlay(asked, &record.config.hostname))
            .collect::<Result<_, _>>()?;
        let ports = std::mem::take(&mut publish);
        let attach = || {
            inner
                .networks
                .attach_cluster(&record.id, attachments.clone(), ports.clone())
        };
        got.extend(inner.teardowns.patiently(attach).await?);
    }

    // Of several networks, the one with the default route decides the default address of the ports. Without
    // a network, the ports wait for one.
    let later = match networks.len() {
        1 => Vec::new(),
        _ => std::mem::take(&mut publish),
    };
    for name in networks {
        let ports = std::mem::take(&mut publish);
        if names::is_local(inner, &record, &name) {
            let attach = || attach_one(inner, &record, &name, ports.clone());
            got.push(inner.teardowns.patiently(attach).await?);
        } else {
            got.extend(attachment::join(inner, container, &name, ports).await?);
        }
    }

    if !later.is_empty() {
        let publish = || inner.networks.publish(&record.id, later.clone());
        inner.teardowns.patiently(publish).await?;
    }

    for endpoint in &got {
        let id = &endpoint.network_id;
        tell(inner, "connect", id, &endpoint.network_name, &record.id);
    }

    store(container, &got);
    store_ports(inner, container);
    Ok(())
}

pub(crate) async fn attach_one(
    inner: &Arc<Inner>,
    record: &Record,
    name: &str,
    publish: Vec<PortPublish>,
) -> Result<EndpointInfo, Failure> {
    let settings = record.networks.get(name).cloned().unwrap_or_default();
    let mut options = endpoint_options(record, name, &settings, publish)?;
    former::add_claims(inner, record, name, &mut options);
    inner.networks.attach(&record.id, name, options).await
}

/// Returns the options of a container's endpoint on the network `name`, whose addresses this node assigns.
fn endpoint_options(
    record: &Record,
    name: &str,
    settings: &EndpointSettings,
    publish: Vec<PortPublish>,
) -> Result<EndpointOptions, Failure> {
    let mut options = endpoint::options(settings, &[&record.id[..12]])?;
    // The MAC address in the container's configuration applies only to the container's first
    // network.
    if options.mac.is_none()
        && !record.config.mac_address.is_empty()
        && Some(name) == primary(record)
    {
        options.mac = Some(record.config.mac_address.clone());
    }
    options.hostname.clone_from(&record.config.hostname);
    options.ports = publish;
    Ok(options)
}

/// Returns a warning if a new container publishes ports, but may get its default route from a macvlan network.
pub(crate) fn port_warning(inner: &Inner, record: &Record) -> Option<String> {
    let host = &record.host_config;
    let has_ports = host.publish_all_ports || host.port_bindings.iter().flatten().next().is_some();
    let is_macvlan = |name: &&String| inner.networks.driver(name).as_deref() == Some("macvlan");
    let name = record
        .networks
        .keys()
        .filter(|_| has_ports)
        .find(is_macvlan)?;
    Some(format!(
        "ports are not published through the macvlan network {name}: use the container's own address, or add \
         a bridge network with a higher gw-priority"
    ))
}

fn overlay(
    attachment: &shoal_model::ClusterAttachment,
    hostname: &str,
) -> Result<OverlayAttachment, Failure> {
    let link = endpoint::link_options(&attachment.driver_options)?;
    Ok(OverlayAttachment {
        network: attachment.network,
        addr: attachment.addr,
        task: Some(attachment.task),
        service: attachment.service,
        aliases: attachment.aliases.clone(),
        hostname: hostname.to_owned(),
        interface: link.interface,
        sysctls: link.sysctls,
        sees_clients: attachment.sees_clients,
    })
}

/// Returns the container's networks for the API. As in dockerd, the address that a manager has given to a task counts
/// as a requested one.
pub(crate) fn shown(record: &Record) -> BTreeMap<String, EndpointSettings> {
    let mut networks = record.networks.clone();
    for attachment in &record.internal.attachments {
        if let Some(settings) = networks
            .get_mut(&attachment.network_name)
            .filter(|one| !one.ip_address.is_empty())
        {
            settings.ipam_config.get_or_insert_default().ipv4_address = settings.ip_address.clone();
        }
    }
    networks
}

/// Passes the container's new name to DNS, and updates the DNS names in its record.
pub(crate) fn rename(inner: &Inner, container: &Container) {
    let (name, hostname) = {
        let record = container.record();
        (record.name.clone(), record.config.hostname.clone())
    };
    inner.networks.rename(&container.id, &name, &hostname);
    for endpoint in inner.networks.endpoints(&container.id) {
        let mut record = container.record();
        let mut all = record.networks.values_mut();
        if let Some(settings) = all.find(|one| one.endpoint_id == endpoint.endpoint_id) {
            settings.dns_names = Some(endpoint.dns_names).filter(|names| !names.is_empty());
        }
    }
}

/// Removes the assigned addresses and ports from a container's record. The requested settings stay.
pub(crate) fn forget(record: &mut Record) {
    former::remember(record);
    record.ports.clear();
    for (name, settings) in &mut record.networks {
        let asked_mac = record.asked_macs.get(name).filter(|mac| !mac.is_empty());
        *settings = EndpointSettings {
            ipam_config: settings.ipam_config.take(),
            links: settings.links.take(),
            aliases: settings.aliases.take(),
            driver_opts: settings.driver_opts.take(),
            gw_priority: settings.gw_priority,
            network_id: std::mem::take(&mut settings.network_id),
            mac_address: asked_mac.cloned().unwrap_or_default(),
            ..EndpointSettings::default()
        };
    }
}

/// Waits until others can use the ports and the addresses in the cluster that an ended container had. Scripts
/// start another server right after `docker stop`, and Compose starts a successor that wants the local addresses, too.
pub(crate) async fn freed(inner: &Arc<Inner>, container: &Container) {
    let record = container.record().clone();
    let has_ports = record
        .host_config
        .port_bindings
        .iter()
        .flatten()
        .next()
        .is_some();
    let has_successor = !former::of_same_replica(inner, &record).is_empty();
    if has_ports || has_successor {
        inner.teardowns.of(&container.id).await;
    }
    attachment::given_back(inner, container).await;
}

/// Removes a container's network sandbox in the background, unless the sandbox belongs to another
/// container. Publishes the `disconnect` events.
#[tracing::instrument(level = "debug", skip_all)]
pub(crate) fn detach(inner: &Arc<Inner>, container: &Arc<Container>) {
    let (owns, networks) = {
        let record = container.record();
        let networks: Vec<_> = record
            .networks
            .iter()
            .map(|(name, settings)| (settings.network_id.clone(), name.clone()))
            .collect();
        (matches!(mode(&record), Mode::Own(_)), networks)
    };

    if owns {
        let delivery = delivery::begin(Arc::clone(inner), Arc::clone(container));
        Teardowns::begin_after(inner, &container.id, delivery);
        for (id, name) in networks.iter().filter(|(id, _)| !id.is_empty()) {
            tell(inner, "disconnect", id, name, &container.id);
        }
    } else {
        host::disconnect(inner, container);
    }

    forget(&mut container.record());
}

/// Publishes an event that a container was connected to or disconnected from a network.
pub(crate) fn tell(inner: &Inner, action: &str, network_id: &str, name: &str, container: &str) {
    // A network that is not in the node's list of local networks is a cluster network.
    let driver = inner
        .networks
        .driver(network_id)
        .unwrap_or_else(|| "overlay".to_owned());
    let attributes = [("container", container), ("name", name), ("type", &driver)]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    inner
        .events
        .publish("network", action, network_id, attributes);
}

#[cfg(test)]
mod tests {
    use super::super::record::tests::record;
    use super::*;

    fn asked(names: &[&str]) -> NetworkingConfig {
        let endpoints = names
            .iter()
            .map(|name| ((*name).to_owned(), Some(EndpointSettings::default())))
            .collect();
        NetworkingConfig {
            endpoints_config: Some(endpoints),
        }
    }

    fn names(mode: &str, asks: &NetworkingConfig) -> Vec<String> {
        initial(mode, false, asks, &[])
            .unwrap()
            .into_keys()
            .collect()
    }

    #[test]
    fn modes_imply_their_network() {
        assert_eq!(names("default", &asked(&[])), ["bridge"]);
        assert_eq!(names("none", &asked(&[])), ["none"]);
        assert_eq!(names("lan", &asked(&["lan", "wan"])), ["lan", "wan"]);
        assert_eq!(
            names("lan", &asked(&["wan"])),
            ["wan"],
            "the request names another network"
        );
        assert_eq!(names("bridge", &asked(&["wan"])), ["wan"]);
        assert_eq!(names("default", &asked(&["default"])), ["bridge"]);
        assert!(names("container:x", &asked(&[])).is_empty());
        assert!(initial("host", false, &asked(&["lan"]), &[]).is_err());
    }

    #[test]
    fn tasks_on_the_cluster_need_no_default_bridge() {
        let networks = initial("default", false, &asked(&[]), &["web".to_owned()]).unwrap();
        assert_eq!(networks.into_keys().collect::<Vec<_>>(), ["web"]);
    }

    #[test]
    fn the_primary_network_comes_first() {
        let mut subject = record(&"7".repeat(64), "c");
        subject.host_config.network_mode = "lan".to_owned();
        subject.networks = initial("lan", false, &asked(&["a", "lan", "z"]), &[]).unwrap();
        assert_eq!(
            mode(&subject),
            Mode::Own(vec!["lan".to_owned(), "a".to_owned(), "z".to_owned()])
        );
        subject.host_config.network_mode = "host".to_owned();
        assert_eq!(mode(&subject), Mode::Host);
    }

    #[test]
    fn requested_settings_and_former_addresses_survive_a_stop() {
        let mut subject = record(&"7".repeat(64), "c");
        let settings = EndpointSettings {
            aliases: Some(vec!["db".to_owned()]),
            ip_address: "172.18.0.2".to_owned(),
            endpoint_id: "e".to_owned(),
            network_id: "n".to_owned(),
            mac_address: "02:42:ac:12:00:02".to_owned(),
            ..EndpointSettings::default()
        };
        subject.networks.insert("lan".to_owned(), settings.clone());
        subject.networks.insert("wan".to_owned(), settings);
        subject
            .asked_macs
            .insert("wan".to_owned(), "02:42:ac:12:00:02".to_owned());
        forget(&mut subject);
        forget(&mut subject);
        let former = std::net::IpAddr::from([172, 18, 0, 2]);
        assert_eq!(subject.former_addresses["lan"], [former]);
        let settings = &subject.networks["lan"];
        assert_eq!(
            (settings.ip_address.as_str(), settings.endpoint_id.as_str()),
            ("", "")
        );
        assert_eq!(
            (
                settings.mac_address.as_str(),
                subject.networks["wan"].mac_address.len()
            ),
            ("", 17)
        );
        assert_eq!(
            (settings.network_id.as_str(), settings.aliases.as_deref()),
            ("n", Some(&["db".to_owned()][..]))
        );
    }
}
