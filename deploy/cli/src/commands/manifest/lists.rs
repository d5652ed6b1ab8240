//! Manifest lists that the user has created but not pushed yet. They are in the files that the docker CLI
//! uses, so both programs can continue each other's lists.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use shoal_cli_client::image_name::Name;
use shoal_cli_client::look::Look as _;

/// Media types of images in Docker's form, and of lists of them.
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";

const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// The user's manifest lists: a folder for each list, with a file for each image.
#[derive(Debug)]
pub(super) struct Lists(PathBuf);

/// Returns the name of the folder or file for an image, as the docker CLI forms it.
fn file_name(name: &Name<'_>) -> String {
    name.full().replace(':', "-").replace('/', "_")
}

impl Lists {
    /// `folder` is the folder with the client's configuration.
    pub(super) fn new(folder: &Path) -> Self {
        Self(folder.join("manifests"))
    }

    fn folder(&self, list: &Name<'_>) -> PathBuf {
        self.0.join(file_name(list))
    }

    pub(super) fn has(&self, list: &Name<'_>) -> bool {
        self.folder(list).is_dir()
    }

    /// Returns the images of a list in the order of their names, as docker does.
    pub(super) fn images(&self, list: &Name<'_>) -> anyhow::Result<Vec<Value>> {
        let folder = self.folder(list);
        let entries = match std::fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("No such manifest: {}", list.familiar())
            }
            entries => entries.with_context(|| format!("cannot read {}", folder.display()))?,
        };
        let mut paths = Vec::new();
        for entry in entries {
            paths.push(entry?.path());
        }
        paths.sort();
        paths.iter().map(|path| read(path)).collect()
    }

    /// Returns an image of a list.
    pub(super) fn image(&self, list: &Name<'_>, image: &Name<'_>) -> anyhow::Result<Value> {
        let path = self.folder(list).join(file_name(image));
        if !path.exists() {
            bail!(
                "manifest for image {} does not exist in {}",
                image.familiar(),
                list.familiar()
            );
        }
        read(&path)
    }

    /// Adds an image to a list, or replaces it. Creates the list if necessary.
    pub(super) fn set(
        &self,
        list: &Name<'_>,
        image: &Name<'_>,
        entry: &Value,
    ) -> anyhow::Result<()> {
        let folder = self.folder(list);
        std::fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let path = folder.join(file_name(image));
        std::fs::write(&path, entry.to_string())
            .with_context(|| format!("cannot write {}", path.display()))
    }

    pub(super) fn remove(&self, list: &Name<'_>) -> anyhow::Result<()> {
        let folder = self.folder(list);
        match std::fs::remove_dir_all(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("No such manifest: {}", list.familiar())
            }
            removed => removed.with_context(|| format!("cannot remove {}", folder.display())),
        }
    }
}

fn read(path: &Path) -> anyhow::Result<Value> {
    let text = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))
}

/// Returns the manifest list that a push of these images creates.
pub(super) fn document(images: &[Value]) -> Value {
    let descriptors: Vec<_> = images.iter().map(|image| image.at("Descriptor")).collect();
    let is_docker = descriptors
        .first()
        .is_some_and(|first| first.text("mediaType") == DOCKER_MANIFEST);
    json!({
        "schemaVersion": 2,
        "mediaType": if is_docker { DOCKER_LIST } else { OCI_INDEX },
        "manifests": descriptors,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_kept_as_the_docker_cli_keeps_them() {
        let folder = tempfile::tempdir().unwrap();
        let lists = Lists::new(folder.path());
        let list = Name::parse("reg.test:5000/team/app:1").or_latest();
        let [one, two] = ["reg.test:5000/team/app:b", "busybox"].map(Name::parse);
        let two = two.or_latest();
        assert!(!lists.has(&list) && lists.images(&list).is_err() && lists.remove(&list).is_err());

        let entry = |name: &str| json!({"Ref": name, "Descriptor": {"mediaType": DOCKER_MANIFEST}});
        lists.set(&list, &one, &entry("one")).unwrap();
        lists.set(&list, &two, &entry("two")).unwrap();
        let path = "manifests/reg.test-5000_team_app-1/docker.io_library_busybox-latest";
        assert!(folder.path().join(path).is_file());
        let images = lists.images(&list).unwrap();
        assert_eq!(images, [entry("two"), entry("one")]);
        assert_eq!(document(&images).text("mediaType"), DOCKER_LIST);
        assert_eq!(lists.image(&list, &one).unwrap(), entry("one"));
        let missing = lists.image(&list, &list).unwrap_err().to_string();
        assert!(missing.contains("does not exist in"), "{missing}");

        lists.remove(&list).unwrap();
        assert!(!lists.has(&list));
    }
}
