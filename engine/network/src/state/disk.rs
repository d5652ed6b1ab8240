//! Files of the network controller. Local networks are stored permanently. Sandboxes and the
//! cluster's networks are stored until the machine restarts.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::ignore_missing;
use shoal_proto::codec;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::spec::Protocol;

use super::SandboxRecord;
use crate::error::{NetworkError, Result};
use crate::local::definition::LocalNetwork;
use crate::types::ClusterNetworkState;

/// Extension of a file that is being written.
const INCOMPLETE: &str = "new";

/// Directories of the controller's files.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    /// `<data_root>/network`, which survives a restart of the machine.
    lasting: PathBuf,
    /// `<data_root>/network/local`, with a file for each local network.
    networks: PathBuf,
    /// `<data_root>/network/extended`, for the networks that [`LocalNetwork::is_extended`] names.
    extended: PathBuf,
    /// `<exec_root>/network`, which is lost when the machine restarts.
    transient: PathBuf,
}

impl Disk {
    /// Creates the directories, and removes files that an earlier daemon did not finish writing.
    pub(crate) fn open(data_root: &Path, exec_root: &Path) -> Result<Self> {
        let disk = Self {
            lasting: data_root.join("network"),
            networks: data_root.join("network/local"),
            extended: data_root.join("network/extended"),
            transient: exec_root.join("network"),
        };

        for folder in [
            &disk.lasting,
            &disk.networks,
            &disk.extended,
            &disk.transient,
        ] {
            fs::create_dir_all(folder).map_err(NetworkError::io(format!(
                "create directory {}",
                folder.display()
            )))?;

            let is_incomplete = |path: &PathBuf| {
                path.extension()
                    .is_some_and(|extension| extension == INCOMPLETE)
            };

            let entries = fs::read_dir(folder)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path());

            for path in entries.filter(is_incomplete) {
                // Ignore errors, because the next write replaces an incomplete file that remains.
                let _ = fs::remove_file(path);
            }
        }

        Ok(disk)
    }

    /// File with all networks, which releases up to 0.5 leave when they stop. It is read once, and then removed.
    fn old_networks_file(&self) -> PathBuf {
        self.lasting.join("networks.json")
    }

    /// Returns the folder and the file of a network.
    fn network_file(&self, network: &LocalNetwork) -> (&Path, PathBuf) {
        let folder = match network.is_extended() {
            true => &self.extended,
            false => &self.networks,
        };
        (folder, folder.join(format!("{}.json", network.id)))
    }

    fn cluster_file(&self, is_encrypted: bool) -> PathBuf {
        let prefix = if is_encrypted { "encrypted-" } else { "" };
        self.transient.join(format!("{prefix}cluster.state"))
    }

    fn sandbox_file(&self, id: &str) -> PathBuf {
        self.transient.join(format!("{id}.json"))
    }

    /// Loads the local networks. An unreadable file is an error, because the daemon would otherwise lose
    /// the user's networks.
    pub(crate) fn load_networks(&self) -> Result<Vec<LocalNetwork>> {
        let mut networks = Self::read_networks(&self.networks)?;
        if self.old_networks_file().exists() {
            self.split_old_file(&networks)?;
            networks = Self::read_networks(&self.networks)?;
        }

        networks.extend(Self::read_networks(&self.extended)?);
        Ok(networks)
    }

    fn read_networks(folder: &Path) -> Result<Vec<LocalNetwork>> {
        let entries = fs::read_dir(folder).map_err(NetworkError::io(format!(
            "read directory {}",
            folder.display()
        )))?;

        let paths = entries.flatten().map(|entry| entry.path());
        let read = |path| {
            read_json(path).map_err(|error| match &error {
                // Only errors of the parser have no number.
                NetworkError::Io { source, .. } if source.raw_os_error().is_none() => {
                    let cause = Failure::from(error).message;
                    let remedy = "restore the file, or delete it and create the network again";
                    Failure::new(ErrorKind::Internal, format!("{cause}: {remedy}")).into()
                }
                _ => error,
            })
        };
        paths.filter(|path| is_json(path)).map(read).collect()
    }

    /// Writes the networks of the earlier versions' file to files of their own. `known` are the networks that
    /// have such files.
    ///
    /// The old file goes last, so an interrupted call is repeated at the next start.
    fn split_old_file(&self, known: &[LocalNetwork]) -> Result<()> {
        let old = self.old_networks_file();
        let networks: Vec<LocalNetwork> = read_json(old.clone())?;
        // An older daemon that found the old file may have changed and deleted networks. After a crash there
        // was no such file, and its new default networks must not replace the known ones.
        let knew_ours = networks
            .iter()
            .any(|network| known.iter().any(|ours| ours.id == network.id));
        for network in &networks {
            let is_there = known.iter().any(|ours| match knew_ours {
                true => ours == network,
                false => ours.name == network.name,
            });
            if !is_there {
                self.save_network(network)?;
            }
        }

        let is_deleted = |ours: &&LocalNetwork| networks.iter().all(|other| other.id != ours.id);
        for network in known.iter().filter(|_| knew_ours).filter(is_deleted) {
            self.remove_network(network)?;
        }

        fs::remove_file(&old).map_err(NetworkError::io(format!("remove {}", old.display())))
    }

    /// Writes a local network, and waits until the disk has stored it. After an error the previous file
    /// still exists.
    pub(crate) fn save_network(&self, network: &LocalNetwork) -> Result<()> {
        let (folder, path) = self.network_file(network);
        let write = || {
            write_file(&path, &serde_json::to_vec_pretty(network)?, true)?;
            File::open(folder)?.sync_all()
        };

        write().map_err(NetworkError::io(format!("write {}", path.display())))
    }

    /// Removes the file of a local network, and waits until the disk has done so.
    pub(crate) fn remove_network(&self, network: &LocalNetwork) -> Result<()> {
        let (folder, path) = self.network_file(network);
        let remove = || match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => File::open(folder)?.sync_all(),
        };

        remove().map_err(NetworkError::io(format!("remove {}", path.display())))
    }

    /// Loads the records of all sandboxes. Unreadable records are skipped, and the namespaces of
    /// their sandboxes are removed later.
    pub(crate) fn load_sandboxes(&self) -> Vec<SandboxRecord> {
        let Ok(entries) = fs::read_dir(&self.transient) else {
            return Vec::new();
        };

        let mut records = Vec::new();
        for path in entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| is_json(path))
        {
            match fs::read(&path)
                .and_then(|bytes| serde_json::from_slice(&bytes).map_err(Into::into))
            {
                Ok(record) => records.push(record),
                Err(error) => {
                    tracing::warn!(
                        path = %path.display(),
                        %error,
                        "ignored an unreadable record of a container's network"
                    );
                }
            }
        }

        records
    }

    /// Writes the record of a sandbox, which the next daemon reads.
    pub(crate) fn save_sandbox(&self, record: &SandboxRecord) -> Result<()> {
        let path = self.sandbox_file(&record.id);
        let write = || write_file(&path, &serde_json::to_vec(record)?, false);
        write().map_err(NetworkError::io(format!("write {}", path.display())))
    }

    pub(crate) fn remove_sandbox(&self, id: &str) -> Result<()> {
        remove_file(&self.sandbox_file(id))
    }

    /// Loads the cluster's networks as this node last knew them.
    pub(crate) fn load_cluster(&self) -> Option<ClusterNetworkState> {
        let read = |is_encrypted| fs::read(self.cluster_file(is_encrypted)).ok();
        codec::decode(&read(true).or_else(|| read(false))?).ok()
    }

    /// Writes the cluster's networks to a file. The next daemon reads the file, so that DNS names
    /// and virtual IP addresses work before the node has reached a manager.
    pub(crate) fn save_cluster(&self, state: &ClusterNetworkState) -> Result<()> {
        let is_encrypted = state
            .networks
            .values()
            .any(|one| one.record.tunnel.is_some());
        let path = self.cluster_file(is_encrypted);
        write_file(&path, &codec::encode(state), false)
            .map_err(NetworkError::io(format!("write {}", path.display())))?;
        remove_file(&self.cluster_file(!is_encrypted))
    }

    fn tunnel_keys_file(&self) -> PathBuf {
        self.transient.join("tunnel.keys")
    }

    /// Returns the node's private keys. Unreadable keys count as lost, and the node makes a new one.
    pub(crate) fn load_tunnel_keys<T: serde::de::DeserializeOwned>(&self) -> Vec<T> {
        let path = self.tunnel_keys_file();
        if !path.exists() {
            return Vec::new();
        }

        read_json(path).unwrap_or_else(|error| {
            // The cause is left out, because it may quote a key.
            tracing::warn!(%error, "the keys of encrypted networks are lost, will make a new one");
            Vec::new()
        })
    }

    pub(crate) fn save_tunnel_keys(&self, keys: &impl serde::Serialize) -> Result<()> {
        let path = self.tunnel_keys_file();
        let written = serde_json::to_vec(keys).map_err(io::Error::from);
        written
            .and_then(|bytes| write_file(&path, &bytes, false))
            .map_err(NetworkError::io(format!("write {}", path.display())))
    }

    fn taken_ports_file(&self) -> PathBuf {
        self.lasting.join("taken-ports.json")
    }

    /// Loads the ports of the routing mesh that the last daemon left to other programs.
    pub(crate) fn load_taken_ports(&self) -> Result<BTreeSet<(Protocol, u16)>> {
        let path = self.taken_ports_file();
        if path.exists() {
            read_json(path)
        } else {
            Ok(BTreeSet::new())
        }
    }

    pub(crate) fn save_taken_ports(&self, ports: &BTreeSet<(Protocol, u16)>) -> Result<()> {
        let path = self.taken_ports_file();
        let write = || write_file(&path, &serde_json::to_vec(ports)?, true);
        write().map_err(NetworkError::io(format!("write {}", path.display())))
    }

    /// Returns whether a daemon has stored a network in this data root.
    pub(crate) fn has_networks(&self) -> bool {
        let has_file = fs::read_dir(&self.networks).is_ok_and(|mut all| all.next().is_some());
        has_file || self.old_networks_file().exists()
    }

    fn exemption_file(&self) -> PathBuf {
        self.lasting.join("exempt-ports.json")
    }

    /// Loads the ports that bypass the host's firewall. Releases up to 0.5 have no such file.
    pub(crate) fn load_exemption<T: serde::de::DeserializeOwned>(&self) -> Result<Option<T>> {
        let path = self.exemption_file();
        path.exists().then(|| read_json(path)).transpose()
    }

    pub(crate) fn save_exemption(&self, exemption: &impl serde::Serialize) -> Result<()> {
        let path = self.exemption_file();
        let write = || {
            write_file(&path, &serde_json::to_vec(exemption)?, true)?;
            File::open(&self.lasting)?.sync_all()
        };
        write().map_err(NetworkError::io(format!("write {}", path.display())))
    }

    /// Removes `<exec_root>/network`.
    pub(crate) fn remove_transient(&self) -> Result<()> {
        let what = format!("remove {}", self.transient.display());
        ignore_missing(fs::remove_dir_all(&self.transient)).map_err(NetworkError::io(what))
    }
}

/// Removes a file, unless it is missing.
fn remove_file(path: &Path) -> Result<()> {
    let what = format!("remove {}", path.display());
    ignore_missing(fs::remove_file(path)).map_err(NetworkError::io(what))
}

fn is_json(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "json")
}

fn read_json<T: serde::de::DeserializeOwned>(path: PathBuf) -> Result<T> {
    let bytes = fs::read(&path).map_err(NetworkError::io(format!("read {}", path.display())))?;
    serde_json::from_slice(&bytes)
        .map_err(|error| NetworkError::io(format!("parse {}", path.display()))(error.into()))
}

/// Replaces a file atomically. With `durable`, waits until the disk has stored the contents.
fn write_file(path: &Path, bytes: &[u8], durable: bool) -> io::Result<()> {
    let temporary = path.with_extension(INCOMPLETE);
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;

    file.write_all(bytes)?;
    if durable {
        file.sync_all()?;
    }

    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_network_is_worth_deleting() {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path(), &root.path().join("exec")).unwrap();
        let path = disk.networks.join("ab.json");
        let told = || Failure::from(disk.load_networks().unwrap_err()).message;
        fs::write(&path, "{").unwrap();
        assert!(
            told().contains("ab.json") && told().contains("delete it"),
            "{}",
            told()
        );
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(
            told().contains("ab.json") && !told().contains("delete it"),
            "{}",
            told()
        );
    }

    #[test]
    fn half_written_files_go_with_the_next_start() {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path(), &root.path().join("exec")).unwrap();
        let id = "ab".to_owned();
        let options = Default::default();
        let endpoints = Vec::new();
        disk.save_sandbox(&SandboxRecord {
            id,
            own_namespace: true,
            options,
            endpoints,
            name_ports: None,
            waiting_ports: Vec::new(),
            keeps_off_mesh: false,
            sees_clients: false,
        })
        .unwrap();
        for half in [
            disk.transient.join("cd.new"),
            disk.lasting.join("networks.new"),
        ] {
            fs::write(half, "{").unwrap();
        }

        let again = Disk::open(root.path(), &root.path().join("exec")).unwrap();
        let names = |folder: &Path| -> Vec<_> {
            fs::read_dir(folder)
                .unwrap()
                .map(|one| one.unwrap().file_name())
                .collect()
        };

        assert_eq!(names(&again.transient), ["ab.json"]);
        assert_eq!(names(&again.lasting).len(), 2, "only the folders stay");
        assert_eq!(again.load_sandboxes().len(), 1);
    }

    fn network(id: &str, name: &str) -> LocalNetwork {
        let created = shoal_proto::time::Timestamp(1);
        LocalNetwork::new(
            id.to_owned(),
            name,
            crate::local::definition::Driver::Null,
            created,
        )
    }

    fn write_old_file(disk: &Disk, networks: &[&LocalNetwork]) {
        let json = serde_json::to_vec(networks).unwrap();
        fs::write(disk.old_networks_file(), json).unwrap();
    }

    #[test]
    fn the_old_file_deletes_no_extended_network() {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path(), &root.path().join("exec")).unwrap();
        let plain = network("aa", "none");
        let instance = LocalNetwork {
            is_instance: true,
            ..network("bb", "lan")
        };
        disk.save_network(&plain).unwrap();
        disk.save_network(&instance).unwrap();
        write_old_file(&disk, &[&plain]);
        assert_eq!(disk.load_networks().unwrap(), [plain, instance]);
    }

    #[test]
    fn the_networks_of_an_earlier_version_are_kept() {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path(), &root.path().join("exec")).unwrap();
        let (none, back) = (network("aa", "none"), network("bb", "back"));
        disk.save_network(&none).unwrap();
        write_old_file(&disk, &[&network("cc", "none"), &back]);

        let mut found = disk.load_networks().unwrap();
        found.sort_by(|one, other| one.id.cmp(&other.id));
        assert_eq!(found, [none.clone(), back.clone()]);
        assert!(!disk.old_networks_file().exists());

        // The changes of an older daemon count.
        let changed = network("bb", "renamed");
        write_old_file(&disk, &[&none, &changed]);
        assert!(disk.load_networks().unwrap().contains(&changed));
        write_old_file(&disk, &[&changed]);
        assert_eq!(disk.load_networks().unwrap(), [changed]);
        disk.save_network(&none).unwrap();

        disk.remove_network(&back).unwrap();
        disk.remove_network(&back).unwrap();
        assert_eq!(disk.load_networks().unwrap().len(), 1);

        fs::write(disk.networks.join("dd.json"), "{").unwrap();
        let error = disk.load_networks().unwrap_err().to_string();
        assert!(error.contains("dd.json"), "{error}");
    }
}
