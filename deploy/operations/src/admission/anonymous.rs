//! Warns of data in anonymous volumes, which end with their task.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use serde::Deserialize;
use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_engine::model::ImageConfig;
use shoal_engine::registry::{FindRequest, Located};
use shoal_manager::ManagerHandle;
use shoal_proto::spec::{DigestSource, Mount, MountKind, ServiceSpec};

use crate::policy::services::login_of;
use crate::remote;

/// A warning is not worth a longer wait for a registry.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the warnings for the services that are new, or get another image or other mounts.
pub(super) async fn warnings(
    engine: &Engine,
    manager: &ManagerHandle,
    specs: &[&ServiceSpec],
    asks_registries: bool,
) -> Vec<String> {
    let store = manager.local();
    let mut specs = specs.to_vec();
    specs.retain(|spec| {
        let new = &spec.task.container;
        let old = store
            .service_by_name(&spec.name)
            .map(|old| &old.spec.task.container);
        // Migrations and dumps use the image of their database, but not its folder.
        !spec.mode.is_job()
            && old.is_none_or(|old| old.image != new.image || old.mounts != new.mounts)
    });

    let images = BTreeMap::from_iter(specs.iter().map(|spec| (&spec.task.container.image, *spec)));
    let asking = Vec::from_iter(images.values().map(|spec| {
        tokio::time::timeout(
            IMAGE_TIMEOUT,
            declared(engine, manager, spec, asks_registries),
        )
    }));
    let answers = join_all(asking)
        .await
        .into_iter()
        .map(|answer| answer.ok().flatten().unwrap_or_default());
    let paths = BTreeMap::from_iter(images.into_keys().zip(answers));

    let warn = |spec: &ServiceSpec| {
        let container = &spec.task.container;
        let paths = anonymous_paths(&container.mounts, &paths[&container.image]);
        (!paths.is_empty()).then(|| {
            format!(
                "service {}: the data in {paths} lies in an anonymous volume, and is lost with each task: to keep it, \
                 mount a named volume at exactly that path",
                spec.name
            )
        })
    };
    specs.into_iter().filter_map(warn).collect()
}

/// Returns the paths of an image's `VOLUME` instructions; `None` if this node lacks the image.
pub fn volumes_of_image(engine: &Engine, image: &str) -> Option<Vec<String>> {
    let found = engine.images().resolve(image).ok()?;
    found.check_service_name(image).ok()?;
    Some(paths_in(&found.config))
}

fn paths_in(config: &ImageConfig) -> Vec<String> {
    config
        .volumes
        .iter()
        .flatten()
        .map(|(path, _)| path.clone())
        .collect()
}

/// Asks the source of the image's digest. Without a digest, the user or a failure has ruled the registry out.
async fn declared(
    engine: &Engine,
    manager: &ManagerHandle,
    spec: &ServiceSpec,
    asks_registries: bool,
) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    struct Document {
        config: ImageConfig,
    }

    let image = &spec.task.container.image;
    let local = volumes_of_image(engine, image);
    if local.is_some() || !image.contains('@') {
        return local;
    }

    if spec.digest_source == DigestSource::ClusterTag {
        let mut answers = manager.find_tag(image).await.answers.into_iter();
        let owner = answers.find_map(|(node, origin)| origin.map(|_| node))?;
        let path = format!("/images/volumes?image={}", Reference::parse(image).ok()?);
        return remote::fetch(manager, owner, &path).await.ok()?;
    }

    if !asks_registries {
        return None;
    }

    let request = FindRequest {
        name: image.clone(),
        credentials: login_of(spec),
        ..FindRequest::default()
    };
    let Located::Remote(found) = engine.registry().find(request).await.ok()? else {
        return volumes_of_image(engine, image);
    };
    let document: Document = serde_json::from_slice(found.config()).ok()?;
    Some(paths_in(&document.config))
}

/// Lists the paths that get anonymous volumes. A mount above or below a declared path does not replace its volume.
fn anonymous_paths(mounts: &[Mount], declared: &[String]) -> String {
    let is_bare = |path: &&String| {
        mounts
            .iter()
            .all(|mount| Path::new(&mount.target) != Path::new("/").join(path))
    };
    let is_anonymous = |mount: &&Mount| {
        mount.kind == MountKind::Volume
            && mount.source.is_empty()
            && !mount.read_only
            && mount.volume_options.is_empty()
    };

    let mut paths = BTreeSet::from_iter(declared.iter().filter(is_bare));
    paths.extend(
        mounts
            .iter()
            .filter(is_anonymous)
            .map(|mount| &mount.target),
    );
    Vec::from_iter(paths.into_iter().map(String::as_str)).join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_mount_at_the_very_path_keeps_the_data() {
        for (source, target, expected) in [
            ("rows", "/var/db", ""),
            ("rows", "/var", "/var/db/"),
            ("rows", "/var/db/data", "/var/db/"),
            ("", "/cache", "/cache and /var/db/"),
        ] {
            let mount = Mount {
                kind: MountKind::Volume,
                source: source.into(),
                target: target.into(),
                ..Mount::default()
            };
            assert_eq!(anonymous_paths(&[mount], &["/var/db/".into()]), expected);
        }
    }
}
