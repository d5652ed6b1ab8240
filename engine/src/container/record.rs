//! The stored record of a container: `<data-root>/containers/<id>/config.json`.
//!
//! ## Design notes
//! A new version of the file replaces the old one by rename, so a crash of the daemon leaves one
//! complete version. The file is not synced to the disk, which would take longer than a whole start.
//! After a power failure, it may therefore be some seconds old or empty. For that case, a version that is
//! old enough to be on the disk stays as `config.json.old` when it is replaced. If no version is
//! readable, the engine ignores the container but keeps the container's files.

pub mod names;
pub mod registry;
pub(crate) mod unsaved;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use shoal_proto::id::NetworkId;
use shoal_proto::time::Timestamp;

use super::lifecycle::State;
use crate::health::HealthStatus;
use shoal_image::Digest;
use shoal_model::{
    ContainerConfig, EndpointSettings, HostConfig, InternalOptions, MountPoint, OwnFile,
};
use strum::IntoStaticStr;

pub(crate) const RECORD_FILE: &str = "config.json";
/// Name that the record gets when the removal of the container begins.
pub(crate) const REMOVED_FILE: &str = "removed";
/// Name under which a record is written. It is the only file of a container whose creation is unfinished.
pub(crate) const NEW_FILE: &str = "config.json.new";
const FALLBACK_FILE: &str = "config.json.old";
/// Age at which a file is on the disk. The kernel writes files after about 30 s.
const WRITTEN_BACK: Duration = Duration::from_secs(60);

/// Everything the engine stores about one container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    /// Container id: 64 hexadecimal digits.
    pub id: String,
    /// Container name, without the leading slash.
    pub name: String,
    /// Time of the container's creation.
    pub created: Timestamp,
    /// Image that the container was created from.
    pub image: Digest,
    /// Layers of the image, the lowest first.
    pub layers: Vec<Digest>,
    /// Program that the container runs.
    pub path: String,
    /// Arguments of the program, without the program's name.
    pub args: Vec<String>,
    /// Container configuration, merged with the image's configuration.
    pub config: ContainerConfig,
    /// Host configuration, with defaults filled in.
    pub host_config: HostConfig,
    /// Networks by name, with the requested settings. While the container runs, the settings also
    /// hold the assigned addresses.
    pub networks: BTreeMap<String, EndpointSettings>,
    /// Requested MAC addresses by network name.
    #[serde(default)]
    pub asked_macs: BTreeMap<String, String>,
    /// Last address on each cluster network, by network name. Only for standalone containers: a
    /// task receives its addresses from the manager.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub places: BTreeMap<String, ClusterEndpoint>,
    /// Addresses of the last run, or of the container that this one replaces, by network name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_addresses: BTreeMap<String, Vec<IpAddr>>,
    /// Ids of the networks that the client has given by their ids, by network name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub network_ids: BTreeMap<String, String>,
    /// Ids of the targets of links on the default bridge, by alias. Older records lack them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub link_ids: BTreeMap<String, String>,
    /// The former keys of `networks` while the running container is being connected to another network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks_before: Option<Vec<String>>,
    /// Ports that are published while the container runs.
    #[serde(default)]
    pub ports: BTreeMap<String, Option<Vec<shoal_model::PortBinding>>>,
    /// Mounts, in the order in which they are mounted.
    pub mounts: Vec<MountRecord>,
    /// Additional options from the executor of cluster tasks.
    #[serde(default)]
    pub internal: InternalOptions,
    /// Secrets and configs, without their contents.
    #[serde(default)]
    pub files: Vec<PlacedFile>,
    /// Secrets and configs of a plain container, which are placed anew for each start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own_files: Vec<OwnFile>,
    /// State of the container and its process.
    pub state: State,
    /// Whether the last freeze was for a commit or a backup. The next daemon ends such a freeze.
    #[serde(
        default,
        rename = "paused_for_commit",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub thaws_at_start: bool,
    /// Result of the health checks since the last start; `None` until they have one.
    #[serde(default)]
    pub health: HealthStatus,
}

/// The last address of a standalone container on a cluster network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEndpoint {
    pub network: NetworkId,
    /// IP address. The container requests the same address at its next start.
    pub addr: Ipv4Addr,
}

/// A secret or config that is mounted into the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedFile {
    /// File name in the tmpfs that holds the container's secrets and configs.
    pub name: String,
    /// Absolute path in the container.
    pub target: String,
}

/// Type of a mount's source.
/// The names are those of Docker's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum MountKind {
    /// A path on the host.
    Bind,
    Volume,
    Tmpfs,
    /// The file system of another image.
    Image,
}

/// One mount of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountRecord {
    pub kind: MountKind,
    /// Source path on the host. For a volume, the volume's directory; empty until the volume is
    /// created. For an image mount, the reference of the image.
    pub source: String,
    /// Docker's path that the request has named, if `source` stands in for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_source: Option<String>,
    /// Volume name; empty if the mount is not a volume.
    #[serde(default)]
    pub volume: String,
    /// Whether the volume is anonymous and belongs to this container. `docker rm --volumes`
    /// and the option `--rm` remove such a volume together with the container, unless a slot keeps it.
    #[serde(default)]
    pub anonymous: bool,
    /// Absolute path in the container.
    pub destination: String,
    /// Name of the volume driver. If the user named none, it is empty until the volume is found or created.
    #[serde(default)]
    pub driver: String,
    /// Comma-separated mount options from the request.
    #[serde(default)]
    pub mode: String,
    pub writable: bool,
    /// Mount propagation, such as `rprivate`.
    #[serde(default)]
    pub propagation: String,
    /// Whether a bind mount leaves out the file systems that are mounted below its source.
    #[serde(default)]
    pub non_recursive: bool,
    /// Whether the file systems below a read-only bind mount stay writable.
    #[serde(default)]
    pub writable_below: bool,
    /// Whether to create a missing source directory.
    #[serde(default)]
    pub create_source: bool,
    /// Whether to leave a new volume empty instead of copying the image's files into it.
    #[serde(default)]
    pub no_copy: bool,
    /// Path of a folder in the volume or image; if set, only this folder is mounted.
    #[serde(default)]
    pub subpath: String,
    /// Mount options of a tmpfs.
    #[serde(default)]
    pub tmpfs_options: Vec<String>,
    /// Id of a mounted image.
    #[serde(default)]
    pub image: Option<Digest>,
    /// Layers of the mounted image, the lowest first.
    #[serde(default)]
    pub layers: Vec<Digest>,
    /// Name of the snapshot that holds the mounted image.
    #[serde(default)]
    pub snapshot: String,
    /// Labels for a volume that is created with the container.
    #[serde(default)]
    pub volume_labels: Option<BTreeMap<String, String>>,
    /// Driver options for a volume that is created with the container.
    #[serde(default)]
    pub volume_options: Option<BTreeMap<String, String>>,
}

impl MountRecord {
    /// Returns whether a plugin provides the volume.
    pub(crate) fn is_of_plugin(&self) -> bool {
        !matches!(self.driver.as_str(), "" | crate::volume::LOCAL)
    }

    /// Creates a writable mount without special options.
    pub fn new(kind: MountKind, source: impl Into<String>, destination: impl Into<String>) -> Self {
        Self {
            kind,
            source: source.into(),
            docker_source: None,
            volume: String::new(),
            anonymous: false,
            destination: destination.into(),
            driver: String::new(),
            mode: String::new(),
            writable: true,
            propagation: String::new(),
            non_recursive: false,
            writable_below: false,
            create_source: false,
            no_copy: false,
            subpath: String::new(),
            tmpfs_options: Vec::new(),
            image: None,
            layers: Vec::new(),
            snapshot: String::new(),
            volume_labels: None,
            volume_options: None,
        }
    }

    /// Returns the mount as `inspect` shows it.
    pub fn point(&self) -> MountPoint {
        MountPoint {
            kind: self.kind.into_str().to_owned(),
            name: self.volume.clone(),
            source: self.source.clone(),
            destination: self.destination.clone(),
            driver: self.driver.clone(),
            mode: self.mode.clone(),
            rw: self.writable,
            propagation: self.propagation.clone(),
        }
    }
}

impl Record {
    /// Returns the image's name from the create request, or the image id if the request had no
    /// name.
    pub fn image_name(&self) -> String {
        if self.config.image.is_empty() {
            self.image.to_string()
        } else {
            self.config.image.clone()
        }
    }

    /// Returns the attributes of the container's events: its labels, `image` and `name`.
    pub fn attributes(&self) -> BTreeMap<String, String> {
        let mut attributes = self.config.labels.clone();
        attributes.insert("image".to_owned(), self.image_name());
        attributes.insert("name".to_owned(), self.name.clone());
        attributes
    }

    /// Writes the record to the container's folder.
    pub fn save(&self, folder: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec(self)?;
        // The new record matters more than the fallback, and a new container has no old record.
        let _ = keep_fallback(folder);
        write_atomically(&folder.join(RECORD_FILE), &bytes, 0o600)
    }

    /// Reads the record from the container's folder; `None` if there is no record.
    ///
    /// # Errors
    /// The file cannot be read or does not contain a valid record.
    pub fn load(folder: &Path) -> io::Result<Option<Self>> {
        let read = |name: &str| -> io::Result<Self> {
            Ok(serde_json::from_slice(&std::fs::read(folder.join(name))?)?)
        };
        match read(RECORD_FILE) {
            Ok(record) => Ok(Some(record)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                let Ok(older) = read(FALLBACK_FILE) else {
                    return Err(error);
                };
                tracing::warn!(
                    container = older.id, %error,
                    "the container's record is damaged: using an older version"
                );
                Ok(Some(older))
            }
        }
    }
}

/// Keeps the present record as the fallback, if it has reached the disk.
fn keep_fallback(folder: &Path) -> io::Result<()> {
    let (present, fallback) = (folder.join(RECORD_FILE), folder.join(FALLBACK_FILE));
    let age = present.metadata()?.modified()?.elapsed();
    if age.is_ok_and(|age| age >= WRITTEN_BACK) {
        // A damaged record must not replace a good fallback.
        serde_json::from_slice::<IgnoredAny>(&std::fs::read(&present)?)?;
        let _ = std::fs::remove_file(&fallback);
        std::fs::hard_link(present, fallback)?;
    }
    Ok(())
}

/// Replaces a file by rename. Concurrent writers of one file must be serialized by the caller.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let mut file = std::fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&temporary)?;
    file.write_all(bytes)?;

    // Deleting the old version waits for the disk, so another thread closes it last.
    let replaced = std::fs::File::open(path);
    std::fs::rename(&temporary, path)?;
    if let (Ok(replaced), Ok(runtime)) = (replaced, tokio::runtime::Handle::try_current()) {
        runtime.spawn_blocking(move || drop(replaced));
    }
    Ok(())
}

/// Maximum number of attempts to remove a folder in which another process still creates files.
const REMOVE_TRIES: u32 = 200;

/// Removes a folder that belongs to the engine. Does nothing if the folder does not exist, and logs
/// a failure. Tries again if a file appears during the removal, because a shim writes its last
/// files shortly before it exits. Blocks.
pub(crate) fn remove_folder(folder: &Path) {
    for attempt in 1..=REMOVE_TRIES {
        let Err(error) = shoal_engine_sys::fs::remove_tree(folder) else {
            return;
        };
        match error.kind() {
            std::io::ErrorKind::NotFound if !folder.exists() => return,
            std::io::ErrorKind::NotFound | std::io::ErrorKind::DirectoryNotEmpty
                if attempt < REMOVE_TRIES =>
            {
                let pause = rustix::event::Timespec {
                    tv_sec: 0,
                    tv_nsec: 5_000_000,
                };
                let _waited = rustix::event::poll(&mut [], Some(&pause));
            }
            _ => {
                tracing::warn!(folder = %folder.display(), %error, "cannot remove the folder");
                return;
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn record(id: &str, name: &str) -> Record {
        Record {
            id: id.to_owned(),
            name: name.to_owned(),
            created: Timestamp::from_seconds(1_700_000_000),
            image: format!("sha256:{}", "a".repeat(64))
                .parse()
                .expect("digest"),
            layers: Vec::new(),
            path: "sleep".to_owned(),
            args: vec!["100".to_owned()],
            config: ContainerConfig {
                image: "bb:latest".to_owned(),
                ..ContainerConfig::default()
            },
            host_config: HostConfig::default(),
            networks: BTreeMap::new(),
            asked_macs: BTreeMap::new(),
            places: BTreeMap::new(),
            former_addresses: BTreeMap::new(),
            network_ids: Default::default(),
            link_ids: Default::default(),
            networks_before: None,
            ports: BTreeMap::new(),
            mounts: vec![MountRecord::new(MountKind::Bind, "/a", "/b")],
            internal: InternalOptions::default(),
            files: Vec::new(),
            own_files: Vec::new(),
            state: State::default(),
            thaws_at_start: false,
            health: Default::default(),
        }
    }

    #[test]
    fn records_round_trip_and_are_replaced_whole() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Record::load(dir.path()).unwrap().is_none());
        let mut record = record(&"1".repeat(64), "web");
        record.save(dir.path()).unwrap();
        record.state.exit_code = 3;
        record.save(dir.path()).unwrap();
        let read = Record::load(dir.path()).unwrap().unwrap();
        assert_eq!(
            (read.state.exit_code, read.name.as_str(), read.mounts),
            (3, "web", record.mounts)
        );
        std::fs::write(dir.path().join(RECORD_FILE), "{").unwrap();
        assert!(Record::load(dir.path()).is_err());
    }

    #[test]
    fn a_record_that_a_power_failure_has_emptied_is_replaced_by_an_older_one() {
        let dir = tempfile::tempdir().unwrap();
        let open = || {
            let path = dir.path().join(RECORD_FILE);
            std::fs::File::options().write(true).open(path).unwrap()
        };
        let save = |name| record(&"1".repeat(64), name).save(dir.path()).unwrap();
        save("settled");
        for _failure in 0..2 {
            open().set_modified(std::time::UNIX_EPOCH).unwrap();
            save("recent");
            save("latest");
            open().set_len(0).unwrap();
            assert_eq!(Record::load(dir.path()).unwrap().unwrap().name, "settled");
        }
    }
}
