//! The homes of services that were removed from a stack.
//!
//! A rollback, a new name or a new mode creates such a service again, under another id. Without its homes, a database
//! could then start on a node with an empty volume.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_proto::id::StackId;
use shoal_proto::object::Service;
use shoal_proto::object::stack::{NAMESPACE_LABEL, Stack};

use crate::store::{Home, Store};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct FormerHomes {
    /// Name of the removed service.
    pub(super) service: String,
    pub(super) volumes: BTreeSet<String>,
    /// Each home with the number of its slot.
    pub(super) homes: Vec<(u64, Home)>,
}

fn volumes(service: &Service) -> BTreeSet<String> {
    let mounts = service.spec.task.container.local_volumes();
    mounts.map(|mount| mount.source.clone()).collect()
}

impl Store {
    /// Keeps the homes of a removed member of a stack, or passes them to a new one.
    pub(in crate::store) fn track_former_homes(
        &mut self,
        before: Option<&Service>,
        after: &Service,
    ) {
        let name = after.spec.labels.get(NAMESPACE_LABEL);
        let Some(stack) = name.and_then(|name| self.stack_by_name(name)).cloned() else {
            return;
        };
        match before {
            None if !after.spec.mode.is_global() => self.inherit_homes(&stack, after),
            Some(old) if after.pending_delete && !old.pending_delete => {
                self.keep_homes(stack.id(), after)
            }
            _ => {}
        }
    }

    fn keep_homes(&mut self, stack: StackId, service: &Service) {
        let mut homes = Vec::new();
        for (slot, home) in self.homes_of_service(service.id) {
            // The successor fills the slots first that were vacated last.
            let vacated = home.vacated.or(Some(self.version));
            homes.push((
                slot,
                Home {
                    vacated,
                    ..home.clone()
                },
            ));
        }
        if !homes.is_empty() {
            let all = self.former_homes.entry(stack).or_default();
            all.push(FormerHomes {
                service: service.spec.name.clone(),
                volumes: volumes(service),
                homes,
            });
        }
    }

    /// Several services may use one volume on different nodes. So a service takes the homes of another name only
    /// if it has none of its own, and the stack no longer has that name.
    fn inherit_homes(&mut self, stack: &Stack, service: &Service) {
        let Some(all) = self.former_homes.get_mut(&stack.id()) else {
            return;
        };
        let wanted = volumes(service);
        let has_data = |former: &FormerHomes| !former.volumes.is_disjoint(&wanted);
        let is_retired =
            |former: &FormerHomes| stack.revision.spec.service(&former.service).is_none();
        let own = all
            .iter()
            .rposition(|former| has_data(former) && former.service == service.spec.name);
        let renamed = all
            .iter()
            .rposition(|former| has_data(former) && is_retired(former));
        if let Some(index) = own.or(renamed) {
            for (slot, home) in all.remove(index).homes {
                self.homes.insert((service.id, slot), home);
            }
        }
    }
}
