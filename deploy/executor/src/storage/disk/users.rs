//! Finds what fills a disk.

use std::cmp::Reverse;

use shoal_engine::Engine;
use shoal_engine::container::ListOptions;

const NAMED: usize = 3;

/// Returns the largest users of the data root's file system, with their bytes.
pub(super) async fn largest(engine: &Engine) -> anyhow::Result<Vec<(String, u64)>> {
    let images = engine.images();
    let cache = &engine.builder().services().cache;
    let cached = cache.own_bytes(&images.used_layers());
    let layers = images.layers_usage().bytes.saturating_sub(cached);
    let mut users = vec![
        ("images".to_owned(), layers),
        ("build cache".to_owned(), cached),
    ];

    for volume in engine.volumes().usage().await? {
        let size = volume.usage_data.map_or(0, |usage| usage.size);
        users.push((
            format!("volume {}", volume.name),
            size.max(0).unsigned_abs(),
        ));
    }
    for (name, bytes) in engine.task_logs().usage().await? {
        users.push((format!("logs of {name}"), bytes));
    }
    let all = ListOptions {
        all: true,
        size: true,
        ..ListOptions::default()
    };
    for container in engine.containers().list(all).await? {
        let name = container.names.first().unwrap_or(&container.id);
        let name = format!("files of container {}", name.trim_start_matches('/'));
        users.push((name, container.size_rw.max(0).unsigned_abs()));
    }

    let disk = rustix::fs::statvfs(&engine.options().data_root)?;
    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    Ok(rank(users, used.saturating_mul(disk.f_frsize)))
}

/// The data root often shares its file system with the host, so the rest of the used bytes is a user, too.
fn rank(mut users: Vec<(String, u64)>, used: u64) -> Vec<(String, u64)> {
    let known = users.iter().map(|(_, bytes)| bytes).sum();
    users.push(("other files".to_owned(), used.saturating_sub(known)));
    users.retain(|(_, bytes)| *bytes > 0);
    users.sort_by_key(|(_, bytes)| Reverse(*bytes));
    users.truncate(NAMED);
    users
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_the_disk_competes_with_the_known_users() {
        let names = |used| {
            let users = [("a", 10), ("b", 30), ("c", 20)];
            let ranked = rank(
                users.map(|(name, bytes)| (name.to_owned(), bytes)).into(),
                used,
            );
            Vec::from_iter(ranked.into_iter().map(|(name, _)| name))
        };
        assert_eq!(names(50), ["b", "c", "a"]);
        assert_eq!(names(85), ["b", "other files", "c"]);
    }
}
