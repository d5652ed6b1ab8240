//! The steps from the existing containers of a service to the wanted ones.
//!
//! ## Design notes
//! Only a container records which anonymous volumes belong to a replica. A replacement therefore
//! creates the new container under a temporary name, then removes the old one, and then renames the
//! new one. After an interruption, the next plan finds two containers with one number, or one with
//! the wrong name, and finishes the work.

use super::{Container, Template};

/// Which existing containers are replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Recreate {
    #[default]
    Changed,
    Always,
    Never,
}

/// The work for one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step<'a> {
    Keep(&'a Container),
    /// The container is current, but does not have its final name.
    Rename(&'a Container),
    Replace(&'a Container),
    /// Creates the replica with this number.
    Create(u32),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan<'a> {
    /// These containers are removed first, without their volumes.
    pub surplus: Vec<&'a Container>,
    /// The steps are independent of each other.
    pub steps: Vec<Step<'a>>,
}

/// Plans `replicas` containers of a resolved template. `containers` are those of the project.
pub fn plan<'a>(
    template: &Template<'_>,
    replicas: usize,
    recreate: Recreate,
    containers: &'a [Container],
) -> Plan<'a> {
    let may_stay = |one: &Container| recreate == Recreate::Never || template.matches(one);
    let mut existing = Vec::from_iter(
        containers
            .iter()
            .filter(|one| one.is_replica_of(template.name)),
    );
    existing.sort_by_key(|one| (one.number, !may_stay(one), one.state == "created"));

    let mut plan = Plan::default();
    let mut last = None;
    for container in existing {
        if plan.steps.len() == replicas || last == Some(container.number) {
            plan.surplus.push(container);
            continue;
        }
        last = Some(container.number);

        let has_its_name = container.name == template.container_name(container.number);
        plan.steps
            .push(if recreate == Recreate::Always || !may_stay(container) {
                Step::Replace(container)
            } else if template.matches(container) && !has_its_name {
                Step::Rename(container)
            } else {
                Step::Keep(container)
            });
    }

    let missing = replicas - plan.steps.len();
    let numbers = (last.unwrap_or(0)..=u32::MAX).skip(1).take(missing);
    plan.steps.extend(numbers.map(Step::Create));
    plan
}
