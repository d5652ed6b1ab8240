//! Lists and deletes everything that the builder keeps, on request and by the rules of `builder.gc`.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shoal_engine_sys::fs;
use shoal_image::Digest;
use shoal_kit::blocking;
use shoal_proto::error::Failure;
use tokio_util::task::AbortOnDropHandle;

use super::prune::{Limits, PruneRequest, plan};
use super::{Cache, Usage};
use crate::{BuildError, Services};

/// Time between a change of the cache and the next look at its size.
const DELAY: Duration = Duration::from_secs(60);

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Kinds of entries that are the easiest to make again.
const TEMPORARY: [&str; 3] = ["source.local", "exec.cachemount", "source.git.checkout"];

/// Rules by which the cache shrinks by itself.
#[derive(Debug, Clone)]
pub enum CacheRules {
    /// The rules of dockerd 28. Without limits, they follow from the size of the disk.
    Default(Limits),
    /// Other rules, which are applied in this order. Without any, the cache never shrinks by itself.
    Own(Vec<PruneRequest>),
}

impl Default for CacheRules {
    fn default() -> Self {
        Self::Default(Limits::default())
    }
}

/// Lists all entries: results of steps, cache mounts, and folders of clients.
///
/// # Errors
/// Fails if the disk cannot be read.
pub async fn usage(services: &Arc<Services>) -> Result<Vec<Usage>, BuildError> {
    let services = Arc::clone(services);
    Ok(blocking::try_run(move || Ok(list(&services))).await?)
}

/// Deletes entries, and returns them.
///
/// # Errors
/// Fails if the disk cannot be read or written.
pub async fn prune(
    services: &Arc<Services>,
    request: PruneRequest,
) -> Result<Vec<Usage>, BuildError> {
    let services = Arc::clone(services);
    Ok(blocking::try_run(move || delete(&services, &request)).await?)
}

/// Returns the entries whose deletion frees space, in the order of a prune. Returns none if the cache must not
/// shrink by itself.
///
/// # Errors
/// Fails if the disk cannot be read.
pub async fn dispensable(services: &Arc<Services>) -> Result<Vec<Usage>, BuildError> {
    if rules(services).is_empty() {
        return Ok(Vec::new());
    }

    let services = Arc::clone(services);
    let now = services.options.clock.now();
    let planning = move || Ok(plan(list(&services), &PruneRequest::default(), now, 0));
    Ok(blocking::try_run(planning).await?)
}

/// Deletes an entry unless a build uses it by now. Returns whether it was deleted.
///
/// # Errors
/// Fails if the disk cannot be written.
pub async fn remove(services: &Arc<Services>, entry: Usage) -> Result<bool, BuildError> {
    let services = Arc::clone(services);
    Ok(blocking::try_run(move || delete_one(&services, &entry)).await?)
}

/// Deletes the results that keep the layers of a removed image on the disk, unless other results lie on them. Deletes
/// none if the cache must not shrink by itself.
///
/// # Errors
/// Fails if the work panics.
pub async fn release(services: &Arc<Services>, layers: BTreeSet<Digest>) -> Result<(), BuildError> {
    if rules(services).is_empty() {
        return Ok(());
    }

    let services = Arc::clone(services);
    let releasing = move || {
        let results = services.cache.list(&layers).into_iter();
        let of_image = BTreeSet::from_iter(results.filter(|one| one.is_shared).map(|one| one.id));
        let mut entries = services.cache.list(&services.images.used_layers());
        for entry in &mut entries {
            entry.is_in_use |= !of_image.contains(&entry.id);
        }

        let now = services.options.clock.now();
        for entry in plan(entries, &PruneRequest::default(), now, 0) {
            services.cache.remove(&entry.id);
        }
        Ok(())
    };
    Ok(blocking::try_run(releasing).await?)
}

fn list(services: &Services) -> Vec<Usage> {
    let mut entries = services.cache.list(&services.images.used_layers());
    let mounts = services.cache_mounts.list().into_iter();
    entries.extend(mounts.map(|mount| {
        let size = services.cache_mounts.size(&mount.name);
        Usage {
            parents: Vec::new(),
            kind: "exec.cachemount".to_owned(),
            description: mount.record.description,
            bytes: size.unwrap_or_else(|error| {
                tracing::warn!(mount = mount.name, %error, "cannot measure a cache mount");
                0
            }),
            id: mount.name,
            created: mount.record.created,
            last_used: mount.record.last_used,
            uses: mount.record.uses,
            is_in_use: mount.is_in_use,
            is_shared: false,
            is_mutable: true,
        }
    }));
    let folders = services.sessions.folders().list().into_iter();
    entries.extend(folders.map(|folder| Usage {
        id: folder.id,
        parents: Vec::new(),
        kind: "source.local".to_owned(),
        description: format!("local source for {}", folder.name),
        bytes: folder.size_bytes,
        created: folder.created,
        last_used: folder.last_used,
        uses: folder.uses,
        is_in_use: folder.is_in_use,
        is_shared: false,
        is_mutable: true,
    }));
    entries
}

fn delete(services: &Services, request: &PruneRequest) -> Result<Vec<Usage>, Failure> {
    let cannot = |error: std::io::Error| Failure::internal(&error);
    let (free, _) = fs::free_bytes(services.images.layers().root()).map_err(cannot)?;
    let now = services.options.clock.now();
    let mut deleted = Vec::new();
    for entry in plan(list(services), request, now, free) {
        // A build may have begun to use the entry.
        if delete_one(services, &entry)? {
            deleted.push(entry);
        }
    }
    Ok(deleted)
}

fn delete_one(services: &Services, entry: &Usage) -> Result<bool, Failure> {
    match entry.kind.as_str() {
        "exec.cachemount" => services
            .cache_mounts
            .remove(&entry.id)
            .map_err(|error| Failure::internal(&error)),
        "source.local" => Ok(services.sessions.folders().remove(&entry.id)),
        _ => Ok(services.cache.remove(&entry.id)),
    }
}

/// Returns the rules by which the cache shrinks by itself, in the order in which they are applied.
pub(crate) fn rules(services: &Services) -> Vec<PruneRequest> {
    let rules = services.cache.state().rules.clone();
    match rules {
        CacheRules::Own(rules) => rules,
        CacheRules::Default(limits) => {
            let disk = fs::free_bytes(services.images.layers().root());
            let total = disk.map_or(20_000_000_000, |(_, total)| total);
            default_rules(total, limits)
        }
    }
}

/// Returns the default rules for a disk of `total` bytes.
fn default_rules(total: u64, limits: Limits) -> Vec<PruneRequest> {
    let limits = match limits == Limits::default() {
        false => limits,
        true => Limits {
            reserved_bytes: total / 10,
            max_bytes: total / 10 * 8,
            min_free_bytes: total / 10 * 2,
        },
    };
    let temporary = PruneRequest {
        kinds: TEMPORARY.map(str::to_owned).to_vec(),
        unused_for: 2 * DAY,
        limits: Limits {
            max_bytes: (limits.reserved_bytes / 7).max(512_000_000),
            ..Limits::default()
        },
        ..PruneRequest::default()
    };
    let old = PruneRequest {
        unused_for: 60 * DAY,
        limits: Limits {
            reserved_bytes: limits.reserved_bytes,
            ..Limits::default()
        },
        ..PruneRequest::default()
    };
    let all = PruneRequest {
        limits,
        ..PruneRequest::default()
    };
    let with_images = PruneRequest {
        all: true,
        ..all.clone()
    };
    vec![temporary, old, all, with_images]
}

impl Cache {
    /// Sets the rules by which the cache shrinks by itself.
    pub fn set_rules(&self, rules: CacheRules) {
        self.state().rules = rules;
        self.0.changed.notify_one();
    }

    /// Applies the rules after each change, until the cache ends.
    pub(crate) fn start_collector(&self, services: &Arc<Services>) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let changed = Arc::clone(&self.0.changed);
        let services = Arc::downgrade(services);
        let task = runtime.spawn(async move {
            loop {
                changed.notified().await;
                tokio::time::sleep(DELAY).await;
                collect(&services).await;
            }
        });
        // The builder calls this once, so the value is never set before.
        let _ = self.0.collector.set(AbortOnDropHandle::new(task));
    }
}

async fn collect(services: &Weak<Services>) {
    let Some(services) = services.upgrade() else {
        return;
    };
    for rule in rules(&services) {
        match prune(&services, rule).await {
            Ok(deleted) if deleted.is_empty() => {}
            Ok(deleted) => {
                let bytes: u64 = deleted.iter().map(|entry| entry.bytes).sum();
                tracing::info!(count = deleted.len(), bytes, "shrank the build cache");
            }
            Err(error) => tracing::warn!(%error, "cannot shrink the build cache"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::prune::tests::usage;
    use super::*;
    use shoal_proto::time::Timestamp;

    #[test]
    fn the_default_rules_keep_what_the_disk_has_room_for() {
        let gigabyte = 1_000_000_000;
        let rules = default_rules(100 * gigabyte, Limits::default());
        let now = Timestamp(100 * 24 * 3600 * 1_000_000_000);
        let deleted = |entries: Vec<Usage>, free: u64| {
            let mut deleted = Vec::new();
            for rule in &rules {
                let rest = entries.iter().filter(|entry| !deleted.contains(*entry));
                let planned = plan(rest.cloned().collect(), rule, now, free * gigabyte);
                deleted.extend(planned);
            }
            deleted
                .into_iter()
                .map(|entry| entry.id)
                .collect::<Vec<_>>()
        };
        let days = 24 * 3600;
        let context = Usage {
            kind: "source.local".to_owned(),
            ..usage("context", 90 * days, 2 * gigabyte)
        };
        let entries = vec![
            usage("old", 10 * days, 20 * gigabyte),
            usage("recent", 95 * days, 30 * gigabyte),
            context,
        ];
        assert_eq!(deleted(entries.clone(), 50), ["context", "old"]);
        assert_eq!(deleted(entries[1..2].to_vec(), 50), [""; 0]);
        assert_eq!(deleted(entries[1..2].to_vec(), 5), ["recent"]);
    }
}
