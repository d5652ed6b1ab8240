//! The checks of a reboot while the managers are away. All are notes, because the defaults lead to some of them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::extension::{BOOT_ALONE, VOLUME_AFFINITY};
use shoal_proto::object::alone::Obstacle;

use super::stack_file::settings;
use super::{Cluster, Service};
use crate::check::{BOOT_OFF, BOOT_SECRETS, BOOT_VOLUME, Check};
use crate::finding::{Finding, Object};

/// Number of services that a finding names.
const NAMED: usize = 5;
const STORE_ALL: &str = "shoal swarm update --store-secrets all";

/// The obstacles that have one cure for all services, each with the words before the names of these.
const OF_CLUSTER: [(Obstacle, Check, &str, &str); 2] = [
    (Obstacle::Secrets, BOOT_SECRETS, "the secrets of", STORE_ALL),
    (
        Obstacle::RouteKeys,
        BOOT_SECRETS,
        "the keys for the routes of",
        STORE_ALL,
    ),
];

#[derive(Debug, Clone, Default)]
pub struct Boot {
    /// Whether nodes boot alone, by the setting or by the cluster's default.
    pub is_on: bool,
    /// By the name of the service.
    pub obstacles: BTreeMap<String, BTreeSet<Obstacle>>,
}

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let Some(boot) = &cluster.boot else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    if !boot.is_on && cluster.spec.boots_alone.is_none() {
        findings.push(BOOT_OFF.found(&Object::cluster(), "", "shoal swarm update --boot-alone"));
    }
    for (obstacle, check, subject, cure) in OF_CLUSTER {
        if let Some(names) = boot.services_with(obstacle) {
            findings.push(check.found(&Object::cluster(), format!("{subject} {names}"), cure));
        }
    }
    for service in &cluster.services {
        let mut own = boot.obstacles.get(&service.spec.name).into_iter().flatten();
        findings.extend(own.find_map(|obstacle| of_volume(service, *obstacle)));
    }
    findings
}

impl Boot {
    /// Returns the first names and the number of the others; `None` if no service has the obstacle.
    fn services_with(&self, obstacle: Obstacle) -> Option<String> {
        let found = self
            .obstacles
            .iter()
            .filter(|(_, own)| own.contains(&obstacle));
        let names = Vec::from_iter(found.map(|(name, _)| name.as_str()));
        match names.len() {
            0 => None,
            1..=NAMED => Some(names.join(", ")),
            count => Some(format!(
                "{} and {} more",
                names[..NAMED].join(", "),
                count - NAMED
            )),
        }
    }
}

/// Only a loose volume has a cure. For the others, the command records that the user accepts the wait.
fn of_volume(service: &Service, obstacle: Obstacle) -> Option<Finding> {
    const ACCEPT: (&str, &str) = (BOOT_ALONE, "false");

    let (detail, (label, value)) = match obstacle {
        Obstacle::LooseVolume => (
            "its affinity lets it leave its volume",
            (VOLUME_AFFINITY, "follow"),
        ),
        Obstacle::StandbyCopy => (
            "its volume has a standby copy; the command accepts that",
            ACCEPT,
        ),
        Obstacle::SharedVolume => (
            "its volume is shared or of a plugin; the command accepts that",
            ACCEPT,
        ),
        // A move ends by itself, and the other obstacles are findings about the cluster.
        _ => return None,
    };
    let flags = format!("--{}={value}", label.trim_start_matches("shoal."));
    Some(service.found(BOOT_VOLUME, detail, &flags, &settings(&[(label, value)])))
}

#[cfg(test)]
mod tests {
    use shoal_proto::spec::ServiceSpec;

    use super::*;
    use crate::finding::{Severity, assert_only};

    fn cluster(count: usize, obstacle: Obstacle) -> Cluster {
        let names = Vec::from_iter((0..count).map(|number| format!("s{number}")));
        let mut cluster = Cluster::default();
        let boot = cluster.boot.insert(Boot::default());
        boot.is_on = true;
        for name in names {
            boot.obstacles.insert(name.clone(), [obstacle].into());
            cluster.services.push(Service {
                spec: ServiceSpec {
                    name,
                    ..ServiceSpec::default()
                },
                ..Service::default()
            });
        }
        cluster
    }

    #[test]
    fn the_setting_is_recommended_only_where_it_works_and_nobody_has_chosen() {
        let mut cluster = Cluster::default();
        assert_eq!(check(&cluster), []);
        cluster.boot = Some(Boot::default());
        assert_only(&check(&cluster), "boot-off", "swarm update --boot-alone");
        cluster.spec.boots_alone = Some(false);
        assert_eq!(check(&cluster), []);
    }

    #[test]
    fn many_services_without_their_secrets_are_one_note() {
        let findings = check(&cluster(9, Obstacle::Secrets));
        assert_only(&findings, "boot-secrets", "--store-secrets all");
        assert_eq!(findings[0].severity, Severity::Note);
        assert_eq!(
            findings[0].detail,
            "the secrets of s0, s1, s2, s3, s4 and 4 more"
        );
    }

    #[test]
    fn each_lasting_obstacle_has_its_cure() {
        for (obstacle, id, cure) in [
            (Obstacle::RouteKeys, "boot-secrets", "--store-secrets all"),
            (
                Obstacle::LooseVolume,
                "boot-volume",
                "--volume-affinity=follow s0",
            ),
            (
                Obstacle::StandbyCopy,
                "boot-volume",
                "--boot-alone=false s0",
            ),
            (
                Obstacle::SharedVolume,
                "boot-volume",
                "--boot-alone=false s0",
            ),
        ] {
            assert_only(&check(&cluster(1, obstacle)), id, cure);
        }
        assert_eq!(check(&cluster(1, Obstacle::MovingVolume)), []);
    }
}
