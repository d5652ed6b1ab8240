//! Finds the services that wait for a lost node, for the users who upgrade a cluster or import a swarm.

use std::collections::BTreeSet;

use shoal_api_types::{Labels, Mount, Service, ServiceSpec, Task};
use shoal_proto::extension::backups::VOLUME_COPIES;
use shoal_proto::extension::{DEFAULT_VOLUME_AFFINITY, VOLUME_AFFINITY};
use shoal_proto::spec::{self, MountKind, VolumeAffinity};

/// The settings with which a service goes on without its data.
pub const WAY_BACK: &str = "to start elsewhere without the data, give a service --volume-affinity preferred or none, \
                            or the cluster --default-volume-affinity preferred";

/// Returns whether an upgraded or imported service waits for a lost node. `cluster` has the labels of the cluster.
/// A bind counts, although its node may find shared storage there.
pub fn waits(spec: &ServiceSpec, cluster: &Labels) -> bool {
    let copies = spec.labels.get(VOLUME_COPIES);
    let has_standby = copies.is_some_and(|count| count != "0");
    let is_firm = match affinity(&spec.labels, VOLUME_AFFINITY) {
        Some(own) => own >= VolumeAffinity::Follow,
        None if has_standby => false,
        None => affinity(cluster, DEFAULT_VOLUME_AFFINITY) != Some(VolumeAffinity::Preferred),
    };

    let containers = spec.task_template.container_spec.iter();
    let mut mounts = containers.flat_map(|container| &container.mounts);
    is_firm && spec.mode.global.is_none() && !spec.mode.is_job() && mounts.any(is_local_data)
}

/// Returns the names of the services that wait after an upgrade, and whose tasks do not wait yet.
pub fn after_upgrade<'a>(
    services: &'a [Service],
    tasks: &[Task],
    cluster: &Labels,
) -> BTreeSet<&'a str> {
    let held = tasks
        .iter()
        .filter(|task| task.volume_affinity >= Some(VolumeAffinity::Follow));
    let held = BTreeSet::from_iter(held.map(|task| &task.service_id));
    services
        .iter()
        .filter(|service| !held.contains(&service.id) && waits(&service.spec, cluster))
        .map(|service| service.spec.name.as_str())
        .collect()
}

fn affinity(labels: &Labels, label: &str) -> Option<VolumeAffinity> {
    labels.get(label)?.to_ascii_lowercase().parse().ok()
}

fn is_local_data(mount: &Mount) -> bool {
    let kind = match mount.kind.as_str() {
        "volume" => MountKind::Volume,
        "" | "bind" => MountKind::Bind,
        _ => return false,
    };
    let options = mount.volume_options.clone().unwrap_or_default();
    let driver = options.driver_config.unwrap_or_default();
    let mount = spec::Mount {
        kind,
        source: mount.source.clone(),
        read_only: mount.read_only,
        volume_driver: driver.name,
        volume_options: driver.options.unwrap_or_default(),
        ..spec::Mount::default()
    };

    mount.is_written_bind() || {
        let container = spec::ContainerSpec {
            mounts: vec![mount],
            ..spec::ContainerSpec::default()
        };
        container.has_local_volumes()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn service(mount: &Value) -> Service {
        let spec = json!({"Name": "db", "TaskTemplate": {"ContainerSpec": {"Mounts": [mount]}}});
        serde_json::from_value(json!({"ID": "1", "Spec": spec})).unwrap()
    }

    fn labels(key: &str, value: &str) -> Labels {
        [(key.to_owned(), value.to_owned())].into()
    }

    #[test]
    fn only_written_data_on_the_node_makes_a_service_wait() {
        let nfs = json!({"DriverConfig": {"Options": {"type": "nfs"}}});
        for (mount, expected) in [
            (json!({"Type": "volume", "Source": "rows"}), true),
            (json!({"Type": "bind", "Source": "/srv/db"}), true),
            (
                json!({"Type": "bind", "Source": "/srv/db", "ReadOnly": true}),
                false,
            ),
            (
                json!({"Type": "bind", "Source": "/var/run/docker.sock"}),
                false,
            ),
            (json!({"Type": "volume"}), false),
            (
                json!({"Type": "volume", "Source": "rows", "VolumeOptions": nfs}),
                false,
            ),
        ] {
            assert_eq!(
                waits(&service(&mount).spec, &Labels::new()),
                expected,
                "{mount}"
            );
        }
    }

    #[test]
    fn a_chosen_affinity_and_a_standby_copy_keep_the_failover() {
        let mut spec = service(&json!({"Type": "volume", "Source": "rows"})).spec;
        let loose = labels(DEFAULT_VOLUME_AFFINITY, "preferred");
        assert!(!waits(&spec, &loose));
        spec.labels = labels(VOLUME_AFFINITY, "follow");
        assert!(waits(&spec, &loose));

        for (key, value) in [(VOLUME_AFFINITY, "none"), (VOLUME_COPIES, "1")] {
            spec.labels = labels(key, value);
            assert!(!waits(&spec, &Labels::new()), "{key}");
        }
    }

    #[test]
    fn an_upgrade_does_not_name_a_service_that_waits_already() {
        let services = [service(&json!({"Type": "volume", "Source": "rows"}))];
        let named = |affinity| {
            let task = Task {
                service_id: "1".to_owned(),
                volume_affinity: Some(affinity),
                ..Task::default()
            };
            after_upgrade(&services, &[task], &Labels::new()).contains("db")
        };
        assert!(named(VolumeAffinity::Preferred));
        assert!(!named(VolumeAffinity::Follow));
    }
}
