//! The fields that release 0.1 (485eb5d) does not know.
//!
//! ## Design notes
//! Builds between release 485eb5d and the second level stored the fields of that level in any case. Their logs have to
//! give the same store as before, so the fields decide neither whether a change is accepted nor which
//! version an object gets. The entry that leaves the first level writes them again, so that all stores are equal.

use shoal_proto::object::{Node, Service};

/// Returns whether both versions of a node are equal for release 485eb5d.
pub(in crate::store) fn is_same_node(old: &Node, new: &Node) -> bool {
    let mut known = new.clone();
    if let (Some(new), Some(old)) = (&mut known.description, &old.description) {
        new.exchanges_images = old.exchanges_images;
        new.level = old.level;
    }
    known == *old
}

/// Returns whether both versions of a service are equal for release 485eb5d, if their specs are the
/// same.
pub(in crate::store) fn is_same_service(old: &Service, new: &Service) -> bool {
    let mut known = new.clone();
    if let (Some(new), Some(old)) = (&mut known.update_status, &old.update_status) {
        new.rollback_reason.clone_from(&old.rollback_reason);
    }
    known == *old
}

pub(in crate::store) fn has_newer_fields(service: &Service) -> bool {
    let specs = [Some(&service.spec), service.previous_spec.as_deref()];
    let mut specs = specs.into_iter().flatten();
    let status = service.update_status.as_ref();
    specs.any(|spec| !spec.task.container.registry_auth.is_empty())
        || status.is_some_and(|status| !status.rollback_reason.is_empty())
}
