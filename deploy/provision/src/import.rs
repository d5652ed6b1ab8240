//! Plans the import of a Docker swarm into a Shoal cluster on the same machines.
//!
//! ## Design notes
//! - Stacks that share a network or a volume form a [`Group`], which moves as a whole.
//! - A plan lists only the objects that Shoal lacks, so a plan after an interruption has the rest.
//! - A task that Docker would not start again arrives as an ended task, and a job without a run.
//! - Docker forgets a removed service. The [`Journal`] therefore keeps each [`Cutover`].
//! - An import only reads Docker's volumes. It saves Docker's specs before it stops a stack, and `--undo` starts the
//!   stack again from them.

mod ended;
mod group;
mod journal;
mod networks;
mod nodes;
mod payloads;
mod service;
mod stages;
mod survey;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeSet;

use shoal_api_types::{Document, Labels, Service};

pub use self::group::Group;
pub use self::journal::{Cutover, Journal, MovedService, NodePair, Phase, Record, VolumeCopy};
pub use self::service::{imported_tag, stack_of};
pub use self::stages::{PAUSED_LABEL, Stage, is_held, release, stages};
pub use self::survey::{Cluster, Container, Machine, Network, Survey};

/// Name of the temporary Docker service that mounts secrets, and of its image.
pub const SECRET_READER: &str = "shoal-import-secrets";

#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Names of stacks, or of services outside stacks. An empty list selects all.
    pub stacks: Vec<String>,
    pub reads_secrets: bool,
    pub discards_anonymous_volumes: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// Docker's node labels that Shoal's nodes lack.
    pub labels: Vec<(NodePair, Labels)>,
    pub groups: Vec<Group>,
    /// Remarks about the nodes.
    pub notes: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("Docker's swarm has no stack or service {0}: see `docker stack ls`")]
    UnknownStack(String),
    #[error("cannot convert the spec of the service {service}")]
    Spec {
        service: String,
        #[source]
        source: serde_json::Error,
    },
}

/// Plans the selected stacks, except those whose cutover the journal has.
pub fn plan(survey: &Survey, journal: &Journal, options: &Options) -> Result<Plan, Error> {
    let services = survey
        .docker
        .services
        .iter()
        .filter(|service| service.spec.name != SECRET_READER && !journal.has_service(service));
    let mut sets = connected(survey, services);

    let has = |set: &[&Document<Service>], name: &str| {
        set.iter().any(|service| stack_of(&service.spec) == name)
    };
    for name in &options.stacks {
        if !sets.iter().any(|set| has(set, name)) && !journal.has_stack(name) {
            return Err(Error::UnknownStack(name.clone()));
        }
    }
    if !options.stacks.is_empty() {
        sets.retain(|set| options.stacks.iter().any(|name| has(set, name)));
    }

    let groups = sets.iter().map(|set| Group::plan(survey, set, options));
    let mut groups = groups.collect::<Result<Vec<_>, _>>()?;
    groups.sort_by(|a, b| a.cutover.stacks.cmp(&b.cutover.stacks));
    Ok(Plan {
        labels: nodes::missing_labels(survey),
        groups,
        notes: nodes::notes(survey),
    })
}

/// Splits services into the sets that stacks, networks and volumes connect.
fn connected<'a>(
    survey: &Survey,
    services: impl Iterator<Item = &'a Document<Service>>,
) -> Vec<Vec<&'a Document<Service>>> {
    let mut sets: Vec<(BTreeSet<(&str, String)>, Vec<_>)> = Vec::new();
    for service in services {
        let mut links = BTreeSet::from([("stack", stack_of(&service.spec).to_owned())]);
        let networks = networks::of_service(survey, &service.spec);
        links.extend(networks.map(|network| ("network", network.id.clone())));
        let volumes = volumes::of_service(survey, &service.spec).into_iter();
        links.extend(volumes.map(|(_, volume)| ("volume", volume.name.clone())));

        let mut members = vec![service];
        let linked = Vec::from_iter(sets.extract_if(.., |(other, _)| !other.is_disjoint(&links)));
        for (other, others) in linked {
            links.extend(other);
            members.extend(others);
        }
        members.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        sets.push((links, members));
    }
    sets.into_iter().map(|(_, members)| members).collect()
}
