//! Converts the networks of a service.

use shoal_api_types::{Ipam, IpamPool, NetworkCreate, ServiceSpec};

use super::{Group, Network, Survey};

/// dockerd adds this option to each overlay network.
const VNI_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// Leaves out the networks that every node has.
pub(super) fn of_service<'a>(
    survey: &'a Survey,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = &'a Network> {
    let attachments = spec.attachments().iter();
    attachments
        .filter_map(|attachment| survey.docker.network(&attachment.target))
        .filter(|network| !matches!(network.settings.name.as_str(), "host" | "bridge"))
}

pub(super) fn plan(survey: &Survey, spec: &ServiceSpec, group: &mut Group) {
    // The routing mesh is encrypted only if all networks are.
    let mut own = survey.shoal.networks.iter().map(|one| &one.settings);
    let mesh = own.find(|one| one.ingress && is_encrypted(one));
    let mut ports = spec.endpoint_spec.iter().flat_map(|one| &one.ports);
    if let Some(mesh) = mesh
        && ports.any(|port| port.publish_mode != "host")
    {
        check_tunnel_port(survey, &mesh.name, group);
    }

    for network in of_service(survey, spec) {
        let name = &network.settings.name;
        note_containers(survey, name, group);
        let is_covered = mesh.is_some() && network.settings.driver == "overlay";
        if is_covered || is_encrypted(&network.settings) {
            check_tunnel_port(survey, name, group);
        }

        let mut present = survey.shoal.networks.iter().map(|one| &one.settings);
        match present.find(|one| one.name == *name) {
            Some(present) if is_equivalent(present, &network.settings) => {}
            Some(_) => group.refuse(format!(
                "Shoal has a network {name} with other settings: remove it"
            )),
            None if network.settings.driver != "overlay" => group.refuse(format!(
                "the network {name} has the driver {}: create it with `shoal network create`",
                network.settings.driver
            )),
            None if group.networks.iter().any(|one| one.name == *name) => {}
            None => group.networks.push(converted(survey, network)),
        }
    }
}

fn check_tunnel_port(survey: &Survey, network: &str, group: &mut Group) {
    if survey.is_encryption_port_taken {
        group.refuse(format!(
            "the network {network} is encrypted, and Docker occupies UDP port 7946: choose \
             another with `shoal swarm update --encryption-port 7947`"
        ));
    }
}

fn is_encrypted(network: &NetworkCreate) -> bool {
    let options = network.options.as_ref();
    options.is_some_and(|options| options.contains_key("encrypted"))
}

/// Compares the settings that protect the traffic, and leaves the addresses to the user.
fn is_equivalent(shoal: &NetworkCreate, docker: &NetworkCreate) -> bool {
    shoal.scope == "swarm"
        && shoal.internal == docker.internal
        && (is_encrypted(shoal) || !is_encrypted(docker))
}

fn note_containers(survey: &Survey, network: &str, group: &mut Group) {
    for machine in &survey.machines {
        for container in machine.containers.iter().filter(|one| one.runs_alone()) {
            if container.network_settings.networks.contains_key(network) {
                group.note(format!(
                    "the container {} on {} stays in Docker, and loses the services of {network}",
                    container.name(),
                    machine.node.hostname
                ));
            }
        }
    }
}

fn converted(survey: &Survey, network: &Network) -> NetworkCreate {
    let mut request = network.settings.clone();
    request.config_from = None;
    // Older versions of dockerd show false for each network of the swarm.
    request.enable_ipv4 = None;
    if let Some(options) = &mut request.options {
        options.remove(VNI_OPTION);
    }
    if let Some(pools) = chosen_pools(survey, network) {
        request.ipam = Some(Ipam {
            config: Some(pools),
            ..request.ipam.unwrap_or_default()
        });
    }
    request
}

/// Returns the subnets that the user has asked for; `None` if no task shows the network's spec.
/// With a subnet that Docker has chosen, the network would differ from the stack's file, and the
/// next `shoal stack deploy` would fail.
fn chosen_pools(survey: &Survey, network: &Network) -> Option<Vec<IpamPool>> {
    let tasks = survey.docker.tasks.iter();
    let mut attachments = tasks.flat_map(|task| &task.networks_attachments);
    let attachment = attachments.find(|one| one.network.id == network.id)?;

    let ipam = attachment.network.spec.ipam_options.iter();
    let pools = ipam.flat_map(|ipam| &ipam.configs).map(|config| IpamPool {
        subnet: config.subnet.clone(),
        ip_range: config.range.clone(),
        gateway: config.gateway.clone(),
        auxiliary_addresses: None,
    });
    Some(pools.collect())
}
