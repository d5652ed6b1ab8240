//! The plan for stacks that move together.

use std::collections::BTreeSet;
use std::fmt;

use shoal_api_types::{Document, NetworkCreate, Payload, PayloadSpec, Service, Volume};

use super::{
    Cutover, Error, NodePair, Options, Survey, networks, payloads, service, stack_of, volumes,
};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Group {
    pub cutover: Cutover,
    pub images: BTreeSet<String>,
    /// The networks that Shoal lacks. The next three lists have only missing objects, too.
    pub networks: Vec<NetworkCreate>,
    pub configs: Vec<PayloadSpec>,
    /// Docker's secrets, without their data.
    pub secrets: Vec<Payload>,
    /// Volumes that mount a share, a device or a folder. They are created again, and not copied.
    pub mounted_volumes: Vec<(NodePair, Volume)>,
    pub notes: BTreeSet<String>,
    /// The reasons why the group cannot move, each with its cure.
    pub obstacles: BTreeSet<String>,
}

impl Group {
    pub(super) fn plan(
        survey: &Survey,
        services: &[&Document<Service>],
        options: &Options,
    ) -> Result<Self, Error> {
        let stacks = BTreeSet::from_iter(services.iter().map(|one| stack_of(&one.spec)));
        let mut group = Self::default();
        group.cutover.stacks = stacks.into_iter().map(str::to_owned).collect();

        for present in &survey.shoal.services {
            let name = &present.spec.name;
            if group.cutover.has_stack(stack_of(&present.spec))
                || services.iter().any(|service| service.spec.name == *name)
            {
                group.refuse(format!("Shoal already has the service {name}: remove it"));
            }
        }
        for one in services {
            service::plan(survey, one, &mut group)?;
            networks::plan(survey, &one.spec, &mut group);
            payloads::plan(survey, &one.spec, options, &mut group);
        }
        volumes::plan(survey, services, options, &mut group);
        Ok(group)
    }

    /// Returns whether only the cutover is left after the preparation of an earlier plan.
    pub fn is_prepared_by(&self, earlier: &Self) -> bool {
        self.networks.is_empty()
            && self.configs.is_empty()
            && self.secrets.is_empty()
            && self.mounted_volumes.is_empty()
            && self.images == earlier.images
            && self.cutover.volumes == earlier.cutover.volumes
    }

    pub(super) fn note(&mut self, text: String) {
        self.notes.insert(text);
    }

    pub(super) fn refuse(&mut self, text: String) {
        self.obstacles.insert(text);
    }
}

/// Shows names and no values, because any setting may hold a password.
impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.cutover.title())?;
        let mut line = |kind: &str, text: &str| write!(f, "\n  {kind:<9}{text}");

        for service in &self.cutover.services {
            let homes = Vec::from_iter(service.homes.iter().map(|home| home.hostname.as_str()));
            match homes.join(", ").as_str() {
                "" => line("service", &service.name)?,
                homes => line("service", &format!("{} on {homes}", service.name))?,
            }
        }
        for network in &self.networks {
            line("network", &network.name)?;
        }
        for config in &self.configs {
            line("config", &config.name)?;
        }
        for secret in &self.secrets {
            line("secret", &secret.spec.name)?;
        }
        for image in &self.images {
            line("image", image)?;
        }
        for copy in &self.cutover.volumes {
            line(
                "volume",
                &format!("{} on {}", copy.name, copy.node.hostname),
            )?;
        }
        for (node, volume) in &self.mounted_volumes {
            let text = format!("{} on {}, by its options", volume.name, node.hostname);
            line("volume", &text)?;
        }
        for note in &self.notes {
            line("note", note)?;
        }
        for obstacle in &self.obstacles {
            line("BLOCKED", obstacle)?;
        }
        Ok(())
    }
}
