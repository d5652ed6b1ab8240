//! Decides whether a spec keeps its tasks away from the host and from other stacks.
//!
//! Specs are destructured without `..`, so a new field does not compile until it is judged here.

use shoal_api_types::capability::full_name;
use shoal_engine::image::reference::Reference;
use shoal_engine::image::store::sent;
use shoal_engine::runtime::capabilities;
use shoal_manager_core::store::Store;
use shoal_proto::control::StackRequest;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Task, UserSpec};
use shoal_proto::spec::{
    ContainerSpec, Labels, LogDriver, Mount, MountKind, NetworkAttachmentSpec, NetworkSpec,
    Privileges, SeccompMode, TaskSpec,
};

use super::ownership::{Deployer, Refusal, SHARED_LABEL, Scope, Verdict, refuse_any};
use super::settings;

/// Tools and daemons find their containers and volumes by these labels.
const RESERVED_LABELS: [&str; 2] = ["com.docker.swarm.", "com.docker.compose."];

/// Fails unless the deployer may enter the task. The task's own spec counts, because it may be older than that of
/// its service.
pub fn check_entry(deployer: Deployer<'_>, task: &Task) -> Verdict {
    let (scope, _) = deployer.service(task.service_id)?;
    check_task(scope, &task.service_name, &task.spec, None)
        .map_err(|refusal| refusal.about("the task has access beyond its stack"))
}

/// Returns whether every deployer of the stack may enter the task.
pub(crate) fn is_confined(store: &Store, stack: &str, task: &Task) -> bool {
    let user = &UserSpec::default();
    let scope = Scope { stack, user, store };
    check_task(scope, &task.service_name, &task.spec, None).is_ok()
}

/// `file` is the deployment that brings the spec, together with objects that may not exist yet.
pub(super) fn check_task(
    scope: Scope<'_>,
    service: &str,
    task: &TaskSpec,
    file: Option<&StackRequest>,
) -> Verdict {
    let TaskSpec {
        container,
        networks,
        log_driver,
        runtime,
        resources: _,
        restart: _,
        placement: _,
        force_update: _,
    } = task;
    refuse_any(&[
        (
            "another runtime",
            !matches!(runtime.as_str(), "" | "container"),
        ),
        (
            "a log driver that sends to a server",
            log_driver.as_ref().is_some_and(is_remote),
        ),
    ])?;
    for attachment in networks {
        check_attachment(scope, attachment, file)?;
    }
    check_container(scope, service, container)?;
    check_files(scope, container, file)
}

/// The shim connects from the host's namespaces, so such a driver writes to any socket of the host.
fn is_remote(LogDriver { name, options }: &LogDriver) -> bool {
    !matches!(name.as_str(), "" | "json-file" | "local" | "none")
        || options.keys().any(|key| key.ends_with("-address"))
}

fn check_container(scope: Scope<'_>, service: &str, container: &ContainerSpec) -> Verdict {
    let ContainerSpec {
        image,
        labels,
        privileges,
        mounts,
        capability_add,
        ulimits,
        oom_score_adj,
        host,
        // See `check_files`.
        secrets: _,
        configs: _,
        // The runtime refuses parameters outside the container's own namespaces.
        sysctls: _,
        // The other fields have no effect outside the container.
        command: _,
        args: _,
        hostname: _,
        env: _,
        dir: _,
        user: _,
        groups: _,
        init: _,
        tty: _,
        open_stdin: _,
        read_only: _,
        stop_signal: _,
        stop_grace_period: _,
        healthcheck: _,
        hosts: _,
        dns: _,
        capability_drop: _,
        registry_auth: _,
    } = container;
    let Privileges {
        seccomp,
        apparmor_disabled,
        selinux_disabled,
        no_new_privileges: _,
    } = privileges;

    let raises_priority = ulimits
        .iter()
        .any(|limit| matches!(limit.name.as_str(), "rtprio" | "nice"));
    refuse_any(&[
        ("another seccomp profile", *seccomp != SeccompMode::Default),
        ("disabling AppArmor", *apparmor_disabled),
        ("disabling SELinux", *selinux_disabled),
        ("a negative OOM score", *oom_score_adj < 0),
        ("the ulimit rtprio or nice", raises_priority),
    ])?;

    // Careful files drop all capabilities, and add some of the default ones again.
    let mut added = capability_add.iter().map(|name| full_name(name));
    if let Some(name) = added.find(|name| !capabilities::DEFAULT.contains(&name.as_str())) {
        return Err(Refusal::for_admins(&format!("the capability {name:?}")));
    }

    check_image(scope, image)?;
    host.iter()
        .try_for_each(|host| settings::check_host(scope, host))?;
    check_labels(scope, labels)?;
    mounts
        .iter()
        .try_for_each(|mount| check_mount(scope, service, mount))
}

/// The name decides, because nodes run a sent image under no other one.
fn check_image(scope: Scope<'_>, image: &str) -> Verdict {
    match Reference::parse(image) {
        Ok(name) if sent::is_sent(&name) && !sent::belongs_to(&name, scope.stack) => Err(
            Refusal::for_admins(&format!("the image {image:?} of another stack")),
        ),
        _ => Ok(()),
    }
}

fn check_labels(scope: Scope<'_>, labels: &Labels) -> Verdict {
    for (key, value) in labels {
        let is_reserved = RESERVED_LABELS.iter().any(|prefix| key.starts_with(prefix));
        if is_reserved || key == NAMESPACE_LABEL && value != scope.stack {
            return Err(Refusal::for_admins(&format!("setting the label {key:?}")));
        }
    }
    Ok(())
}

fn check_mount(scope: Scope<'_>, service: &str, mount: &Mount) -> Verdict {
    let Mount {
        kind,
        source,
        volume_driver,
        volume_options,
        volume_labels,
        target: _,
        read_only: _,
        propagation: _,
        non_recursive: _,
        no_copy: _,
        subpath: _,
        tmpfs_size_bytes: _,
        tmpfs_mode: _,
        tmpfs_options: _,
        create_source: _,
        read_only_depth: _,
    } = mount;
    refuse_any(&[
        (
            "a volume driver",
            !matches!(volume_driver.as_str(), "" | "local"),
        ),
        // The options of the driver `local` are those of mount(8), including `bind`.
        ("a volume with options", !volume_options.is_empty()),
    ])?;
    check_labels(scope, volume_labels)?;

    match kind {
        MountKind::Bind => Err(Refusal::for_admins(&format!(
            "the bind mount of {source:?}"
        ))),
        MountKind::Volume if !source.is_empty() => scope.check_volume(source, service),
        MountKind::Volume | MountKind::Tmpfs => Ok(()),
    }
}

fn check_attachment(
    scope: Scope<'_>,
    attachment: &NetworkAttachmentSpec,
    file: Option<&StackRequest>,
) -> Verdict {
    let NetworkAttachmentSpec {
        target,
        aliases: _,
        driver_options: _,
    } = attachment;
    if file.is_some_and(|file| file.networks.contains_key(target)) {
        return Ok(());
    }

    let network = &scope
        .store
        .network(*target)
        .ok_or_else(|| Refusal::missing("network"))?
        .spec;
    if !is_overlay(network) && !scope.is_invited(&network.labels) {
        return Err(Refusal::for_admins(&format!(
            "the network {:?}",
            network.name
        )));
    }
    check_use(scope, "network", &network.name, Some(&network.labels))
}

/// Checks secrets and configs. A template can include only those of its own container, so it needs no rule.
fn check_files(
    scope: Scope<'_>,
    container: &ContainerSpec,
    file: Option<&StackRequest>,
) -> Verdict {
    // The references of a deployment have only names, and all others count by their ids.
    for wanted in &container.secrets {
        let secret = match file {
            Some(file) if file.secrets.iter().any(|own| own.name == wanted.name) => continue,
            Some(_) => scope.store.secret_meant_by(&wanted.name),
            None => scope.store.secret(wanted.id),
        };
        check_use(
            scope,
            "secret",
            &wanted.name,
            secret.map(|secret| &secret.spec.labels),
        )?;
    }
    for wanted in &container.configs {
        let config = match file {
            Some(file) if file.configs.iter().any(|own| own.name == wanted.name) => continue,
            Some(_) => scope.store.config_meant_by(&wanted.name),
            None => scope.store.config(wanted.id),
        };
        check_use(
            scope,
            "config",
            &wanted.name,
            config.map(|config| &config.spec.labels),
        )?;
    }
    Ok(())
}

/// `labels` is `None` if the object does not exist.
fn check_use(scope: Scope<'_>, kind: &str, name: &str, labels: Option<&Labels>) -> Verdict {
    let labels = labels.ok_or_else(|| Refusal::missing(&format!("{kind} {name:?}")))?;
    if scope.owns(labels) || scope.is_invited(labels) {
        return Ok(());
    }
    let stack = scope.stack;
    Err(Refusal(format!(
        "{kind} {name:?} is outside stack {stack}: an admin can give it the label {SHARED_LABEL}={stack}"
    )))
}

fn is_overlay(network: &NetworkSpec) -> bool {
    matches!(network.driver.as_str(), "" | "overlay") && network.node_local.is_none()
}

/// Checks the settings of a network that a deployer defines.
pub(super) fn check_network(network: &NetworkSpec) -> Verdict {
    let NetworkSpec {
        ingress,
        ipam,
        ipv6_subnet,
        driver_options,
        // See `is_overlay`.
        driver: _,
        node_local: _,
        name: _,
        labels: _,
        mtu_is_of_path: _,
        internal: _,
        attachable: _,
        ipv6: _,
    } = network;
    let harmless = [
        "com.docker.network.driver.mtu",
        shoal_proto::network::encryption::OPTION,
    ];
    refuse_any(&[
        ("a network driver other than overlay", !is_overlay(network)),
        ("an ingress network", *ingress),
        // A chosen subnet can cover the addresses of hosts, or the whole pool of the cluster.
        (
            "choosing a subnet",
            !ipam.is_empty() || ipv6_subnet.is_some(),
        ),
        (
            "a network option other than the MTU and encrypted",
            !driver_options
                .keys()
                .all(|key| harmless.contains(&key.as_str())),
        ),
    ])
}
