//! Keeps the labels that a lower level has stored from giving privileges or replacing tasks.
//!
//! ## Design notes
//! Leaving such a label unparsed is not enough: clients send all labels back with their next update, and the API
//! would parse it then. So the entry that raises the level renames it.

use std::sync::Arc;

use shoal_proto::extension::host::{LABELS, SERVICE_PRIVILEGES};
use shoal_proto::extension::ports::{CLIENT_ADDRESS, PUBLISH_ON};
use shoal_proto::extension::{ENCRYPT_NETWORKS, ENCRYPTION_PORT, images};
use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::spec::{ClusterSpec, Labels};

/// Returns the spec with its label renamed, if `level`, at which it was stored, lacks the setting.
pub(super) fn cluster(spec: &ClusterSpec, level: u32) -> ClusterSpec {
    let mut spec = spec.clone();
    if !Feature::HostOptions.is_in(level) {
        rename(&mut spec.labels, &[SERVICE_PRIVILEGES]);
    }
    if !Feature::Encryption.is_in(level) {
        rename(&mut spec.labels, &[ENCRYPT_NETWORKS, ENCRYPTION_PORT]);
    }
    if !Feature::ImagePolicy.is_in(level) {
        rename(&mut spec.labels, &images::LABELS);
    }
    spec
}

/// Returns the service with the labels of both specs renamed, if `level` lacks their settings.
pub(super) fn service(service: &Service, level: u32) -> Service {
    let mut service = service.clone();
    let settings = [
        (Feature::HostOptions, &LABELS[..]),
        (Feature::PortOptions, &[CLIENT_ADDRESS, PUBLISH_ON]),
    ];
    for (_, labels) in settings.iter().filter(|(feature, _)| !feature.is_in(level)) {
        rename(&mut service.spec.labels, labels);
        if let Some(previous) = &mut service.previous_spec {
            rename(&mut Arc::make_mut(previous).labels, labels);
        }
    }
    service
}

fn rename(labels: &mut Labels, names: &[&str]) {
    for name in names {
        if let Some(value) = labels.remove(*name) {
            labels.insert(format!("ignored.{name}"), value);
        }
    }
}
