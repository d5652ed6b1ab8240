//! Keeps the labels that a lower level has stored from giving privileges or replacing tasks.
//!
//! ## Design notes
//! Leaving such a label unparsed is not enough: clients send all labels back with their next update, and the API
//! would parse it then. So the entry that raises the level renames it.

use std::sync::Arc;

use shoal_proto::extension::Extended;
use shoal_proto::object::Service;
use shoal_proto::old::settings::{Below, OldLabel};
use shoal_proto::spec::{ClusterSpec, Labels, ServiceSpec};

/// Returns the spec with its labels renamed, if `level`, at which it was stored, lacks their settings.
pub(in crate::store) fn cluster(spec: &ClusterSpec, level: u32) -> ClusterSpec {
    let mut spec = spec.clone();
    rename::<ClusterSpec>(&mut spec.labels, level);
    spec
}

/// Returns the service with the labels of its specs renamed, if `level` lacks their settings.
pub(in crate::store) fn service(service: &Service, level: u32) -> Service {
    let mut service = service.clone();
    rename::<ServiceSpec>(&mut service.spec.labels, level);
    if let Some(previous) = &mut service.previous_spec {
        rename::<ServiceSpec>(&mut Arc::make_mut(previous).labels, level);
    }
    if let Some(proven) = &mut service.proven {
        rename::<ServiceSpec>(&mut Arc::make_mut(proven).spec.labels, level);
    }
    for former in &mut service.history {
        rename::<ServiceSpec>(&mut Arc::make_mut(former).spec.labels, level);
    }
    service
}

pub(in crate::store) fn rename<S: Extended>(labels: &mut Labels, level: u32) {
    for row in S::extensions_above(level) {
        if let Below::Refused(_, old) | Below::RefusedIfNew(_, old) = Below::of(row.label)
            && old == OldLabel::Renamed
            && let Some(value) = labels.remove(row.label)
        {
            labels.insert(format!("ignored.{}", row.label), value);
        }
    }
}
