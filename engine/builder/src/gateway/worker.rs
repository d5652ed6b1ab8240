//! What the builder tells clients of itself.

use std::collections::BTreeMap;

use shoal_buildkit::pb;
use shoal_buildkit::types::{BuildkitVersion, GcPolicy, WorkerRecord};
use shoal_image::oci::platform::Platform;

use crate::Services;
use crate::cache::collect;
use crate::cache::prune::PruneRequest;

/// The version of BuildKit whose protocol this builder speaks. Clients choose features by it.
const PROTOCOL_VERSION: &str = "v0.25.1";

/// Describes the only worker of this host.
pub(crate) fn worker_record(services: &Services) -> WorkerRecord {
    let label = |name: &str, value: &str| {
        (
            format!("org.mobyproject.buildkit.worker.{name}"),
            value.to_owned(),
        )
    };
    let mut labels = BTreeMap::from([
        label("executor", "shoal"),
        label("network", "host"),
        // Clients take this label as a sign that the daemon has all exporters and caches.
        label("snapshotter", "overlayfs"),
    ]);
    if let Some(address) = services.worker.host_gateway() {
        labels.extend([label("moby.host-gateway-ip", &address.to_string())]);
    }
    WorkerRecord {
        id: "shoal".to_owned(),
        labels,
        platforms: platforms(),
        gc_policy: collect::rules(services).iter().map(policy).collect(),
        buildkit_version: Some(version()),
        ..WorkerRecord::default()
    }
}

/// Describes a rule by which the cache shrinks by itself.
fn policy(rule: &PruneRequest) -> GcPolicy {
    let bytes = |size: u64| i64::try_from(size).unwrap_or(i64::MAX);
    let kinds: Vec<_> = rule
        .kinds
        .iter()
        .map(|kind| format!("type=={kind}"))
        .collect();
    let kinds = Some(kinds.join(",")).filter(|kinds| !kinds.is_empty());
    let filters = rule.filters.iter().map(ToString::to_string);
    GcPolicy {
        all: rule.all,
        keep_duration: i64::try_from(rule.unused_for.as_nanos()).unwrap_or(i64::MAX),
        filters: kinds.into_iter().chain(filters).collect(),
        reserved_space: bytes(rule.limits.reserved_bytes),
        max_used_space: bytes(rule.limits.max_bytes),
        min_free_space: bytes(rule.limits.min_free_bytes),
    }
}

pub(crate) fn version() -> BuildkitVersion {
    BuildkitVersion {
        package: "github.com/moby/buildkit".to_owned(),
        version: PROTOCOL_VERSION.to_owned(),
        ..BuildkitVersion::default()
    }
}

/// Returns the platforms whose programs this host runs.
fn platforms() -> Vec<pb::Platform> {
    let host = Platform::host();
    let platform = |architecture: &str, variant: &str| pb::Platform {
        architecture: architecture.to_owned(),
        os: host.os.clone(),
        variant: variant.to_owned(),
        ..pb::Platform::default()
    };
    let mut platforms = vec![platform(&host.architecture, &host.variant)];
    if host.architecture == "amd64" {
        platforms.extend(
            amd64_variants()
                .iter()
                .map(|variant| platform("amd64", variant)),
        );
        platforms.push(platform("386", ""));
    }
    platforms
}

/// Returns the levels of the x86-64 architecture above the first that this processor has.
fn amd64_variants() -> &'static [&'static str] {
    #[cfg(target_arch = "x86_64")]
    {
        let has_second = std::is_x86_feature_detected!("sse4.2")
            && std::is_x86_feature_detected!("popcnt")
            && std::is_x86_feature_detected!("cmpxchg16b");
        let has_third = has_second
            && std::is_x86_feature_detected!("avx2")
            && std::is_x86_feature_detected!("bmi2")
            && std::is_x86_feature_detected!("fma")
            && std::is_x86_feature_detected!("movbe");
        match (has_second, has_third) {
            (_, true) => return &["v2", "v3"],
            (true, false) => return &["v2"],
            (false, false) => {}
        }
    }
    &[]
}
