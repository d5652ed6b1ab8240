//! The folder in which the docker CLI stores contexts. Below `contexts`, the metadata of a context
//! is `meta/ID/meta.json`, and its TLS files are `tls/ID/ENDPOINT/FILE`. The id is the SHA-256 digest
//! of the name.
//!
//! A context with a list of managers has it in `Metadata.Shoal`, which the docker CLI keeps but
//! ignores.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::client::Warn;
use crate::client::{Client, Managers, Scope};
use crate::credentials::config_file;
use crate::endpoint::default_host;
use crate::endpoint::{Endpoint, tls};
use crate::look::{Look as _, object_at, set};

/// Name of the context that stands for the flags, the environment and the default socket.
pub const DEFAULT: &str = "default";

/// Endpoint of a context that leads to the daemon. Other programs may store further endpoints.
pub const DOCKER: &str = "docker";

/// File beside `meta.json` in which commands keep their knowledge of the context's cluster.
const MEMORY: &str = "managers.json";

/// TLS file of a context, such as `docker/ca.pem`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFile {
    pub endpoint: String,
    pub name: String,
    pub content: Vec<u8>,
}

/// Daemon address with a name.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Content of `meta.json`. Fields of other programs are kept.
    pub metadata: Value,
    pub files: Vec<TlsFile>,
}

impl Entry {
    pub fn new(name: &str) -> Self {
        let metadata = json!({"Name": name, "Metadata": {}, "Endpoints": {}});
        Self {
            metadata,
            files: Vec::new(),
        }
    }

    pub fn renamed(mut self, name: &str) -> Self {
        set(&mut self.metadata, "Name", name);
        self
    }

    pub fn name(&self) -> &str {
        self.metadata.text("Name")
    }

    pub fn description(&self) -> &str {
        self.metadata.text("Metadata.Description")
    }

    pub fn host(&self) -> &str {
        self.metadata.text("Endpoints.docker.Host")
    }

    pub fn set_description(&mut self, text: &str) {
        set(&mut self.metadata, "Metadata.Description", text);
    }

    /// Returns the addresses of the managers, or none if the context names a single daemon.
    pub fn managers(&self) -> Vec<String> {
        let managers = self.metadata.texts("Metadata.Shoal.Managers");
        // `docker context update` replaces the host, and leaves the list of the former cluster.
        match managers.first() {
            Some(first) if first == self.host() => managers,
            _ => Vec::new(),
        }
    }

    /// Returns the id of the managers' cluster, if the maker of the context knew it.
    pub fn cluster(&self) -> Option<&str> {
        Some(self.metadata.text("Metadata.Shoal.Cluster")).filter(|id| !id.is_empty())
    }

    /// Replaces the managers. The first one becomes the host, and the files for TLS stay.
    pub fn set_managers(
        &mut self,
        addresses: &[String],
        cluster: Option<&str>,
    ) -> anyhow::Result<()> {
        let first = addresses.first().context("a context needs a manager")?;
        let mut managers = Vec::new();
        for address in addresses {
            Endpoint::parse(address, None)?;
            if !managers.contains(&address) {
                managers.push(address);
            }
        }

        let mut shoal = json!({"Managers": managers});
        if let Some(cluster) = cluster {
            set(&mut shoal, "Cluster", cluster);
        }
        set(&mut self.metadata, "Metadata.Shoal", shoal);
        set(&mut self.metadata, "Endpoints.docker.Host", first.as_str());
        Ok(())
    }

    /// Replaces the address of the daemon and the files for it, and removes the list of managers.
    pub fn set_docker(&mut self, host: &str, skip_verify: bool, files: Vec<TlsFile>) {
        let endpoint = json!({"Host": host, "SkipTLSVerify": skip_verify});
        set(&mut self.metadata, "Endpoints.docker", endpoint);
        object_at(&mut self.metadata, "Metadata").remove("Shoal");
        self.files.retain(|file| file.endpoint != DOCKER);
        self.files.extend(files);
    }
}

/// The contexts of one user.
#[derive(Debug)]
pub struct Store {
    folder: PathBuf,
}

impl Store {
    /// `config` is the folder with the client's configuration.
    pub fn new(config: &Path) -> Self {
        Self {
            folder: config.join("contexts"),
        }
    }

    pub fn metadata_folder(&self, name: &str) -> PathBuf {
        self.folder.join("meta").join(id(name))
    }

    pub fn tls_folder(&self, name: &str) -> PathBuf {
        self.folder.join("tls").join(id(name))
    }

    pub fn has(&self, name: &str) -> bool {
        self.metadata_folder(name).join("meta.json").exists()
    }

    /// Returns all contexts, sorted by name.
    pub fn list(&self) -> anyhow::Result<Vec<Entry>> {
        let mut found = Vec::new();
        for folder in children(&self.folder.join("meta"))? {
            let path = folder.join("meta.json");
            if !path.exists() {
                // An interrupted command has left the folder.
                continue;
            }
            let metadata = metadata(&path)?;
            found.push(Entry {
                metadata,
                files: Vec::new(),
            });
        }
        found.sort_by(|left, right| left.name().cmp(right.name()));
        Ok(found)
    }

    /// Returns a context with its files.
    pub fn get(&self, name: &str) -> anyhow::Result<Entry> {
        let path = self.metadata_folder(name).join("meta.json");
        if !path.exists() {
            bail!("context \"{name}\" does not exist: 'shoal context ls' shows all contexts");
        }

        let mut files = Vec::new();
        for folder in children(&self.tls_folder(name))? {
            for path in children(&folder)? {
                let content = std::fs::read(&path)
                    .with_context(|| format!("cannot read {}", path.display()))?;
                files.push(TlsFile {
                    endpoint: file_name(&folder),
                    name: file_name(&path),
                    content,
                });
            }
        }
        Ok(Entry {
            metadata: metadata(&path)?,
            files,
        })
    }

    /// Creates or replaces a context. If the disk is full, the old files stay.
    pub fn save(&self, entry: &Entry) -> anyhow::Result<()> {
        let tls = self.tls_folder(entry.name());
        let new = tls.with_extension("new");
        remove(&new)?;
        for file in &entry.files {
            write(&new.join(&file.endpoint), &file.name, &file.content)?;
        }
        let metadata = entry.metadata.to_string();
        write(
            &self.metadata_folder(entry.name()),
            "meta.json",
            metadata.as_bytes(),
        )?;
        remove(&tls)?;
        if !entry.files.is_empty() {
            std::fs::rename(&new, &tls)
                .with_context(|| format!("cannot rename {}", new.display()))?;
        }
        Ok(())
    }

    /// Removes the addresses and the cluster's id that commands have learned for a context.
    pub fn forget(&self, name: &str) -> anyhow::Result<()> {
        let path = self.metadata_folder(name).join(MEMORY);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}", path.display()))
            }
            _ => Ok(()),
        }
    }

    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        remove(&self.metadata_folder(name))?;
        remove(&self.tls_folder(name))
    }

    /// Returns a client of the daemon or the managers to which a context leads.
    pub fn client(&self, name: &str, scope: Scope, warn: Warn) -> anyhow::Result<Client> {
        let entry = self.get(name)?;
        let client = match self.failover(name, &entry, warn) {
            Some(managers) => Client::of_managers(managers, scope),
            None => {
                let host = match entry.host() {
                    "" => default_host(),
                    host => host.to_owned(),
                };
                Endpoint::parse(&host, self.tls(name, &entry).as_ref()).map(Client::new)
            }
        };
        client.with_context(|| format!("context \"{name}\" is invalid"))
    }

    /// Returns the named and the learned addresses of a context's managers, the context's host
    /// first. Returns none for a context that names a single daemon.
    pub fn managers(&self, name: &str) -> anyhow::Result<Vec<String>> {
        // The next command that uses the context warns of a damaged memory.
        let managers = self.failover(name, &self.get(name)?, |_| {});
        Ok(managers.iter().flat_map(Managers::addresses).collect())
    }

    /// Fails unless `name` is valid for a new context.
    pub fn check_new(&self, name: &str) -> anyhow::Result<()> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"_.+-".contains(&byte);
        if name == DEFAULT {
            bail!("\"{DEFAULT}\" is a reserved context name");
        }
        let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
        if !starts_well || name.len() < 2 || !name.bytes().all(is_valid) {
            bail!(
                "context name \"{name}\" is invalid: use two or more letters, digits and \"_.+-\", \
                 with a letter or digit first"
            );
        }
        if self.has(name) {
            bail!("context \"{name}\" already exists");
        }
        Ok(())
    }

    /// Returns the addresses of a context's managers, or that of its single daemon; `None` if there is no such context.
    pub fn hosts(&self, name: &str) -> anyhow::Result<Option<Vec<String>>> {
        if !self.has(name) {
            return Ok(None);
        }
        let managers = self.managers(name)?;
        Ok(Some(match managers.is_empty() {
            true => vec![self.get(name)?.host().to_owned()],
            false => managers,
        }))
    }

    /// Creates a context with the managers at `hosts`, or replaces the managers of an existing one. The
    /// docker CLI uses the first of them.
    pub fn save_managers(&self, name: &str, hosts: &[String]) -> anyhow::Result<()> {
        let mut entry = if self.has(name) {
            self.get(name)?
        } else {
            self.check_new(name)?;
            let mut entry = Entry::new(name);
            entry.set_docker("", false, Vec::new());
            entry
        };

        entry.set_managers(hosts, None)?;
        self.save(&entry)?;
        self.forget(name)
    }

    fn failover(&self, name: &str, entry: &Entry, warn: Warn) -> Option<Managers> {
        let named = Some(entry.managers()).filter(|named| !named.is_empty())?;
        Some(Managers {
            context: name.to_owned(),
            named,
            cluster: entry.cluster().map(str::to_owned),
            tls: self.tls(name, entry),
            memory_path: self.metadata_folder(name).join(MEMORY),
            warn,
        })
    }

    /// Returns `None` for a context without TLS.
    fn tls(&self, name: &str, entry: &Entry) -> Option<tls::Settings> {
        let endpoint = entry.metadata.at("Endpoints.docker");
        let folder = self.tls_folder(name).join(DOCKER);
        let file = |name| Some(folder.join(name)).filter(|path| path.exists());
        let settings = tls::Settings {
            verify: !endpoint.truth("SkipTLSVerify"),
            authority: file("ca.pem"),
            certificate: file("cert.pem"),
            key: file("key.pem"),
        };
        let uses_tls = !settings.verify || entry.files.iter().any(|file| file.endpoint == DOCKER);
        uses_tls.then_some(settings)
    }
}

/// Makes a context the current one; `None` selects the default context. `config` is the folder with the client's
/// configuration.
pub fn select(config: &Path, name: Option<&str>) -> anyhow::Result<()> {
    config_file::ConfigFile::edit(&config.join("config.json"), |file| {
        file.set_current_context(name);
    })
}

fn id(name: &str) -> String {
    let digest = Sha256::digest(name.as_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn metadata(path: &Path) -> anyhow::Result<Value> {
    let cannot = || format!("cannot read the context in {}", path.display());
    let bytes = std::fs::read(path).with_context(cannot)?;
    serde_json::from_slice(&bytes).with_context(cannot)
}

/// Returns the paths in a folder, sorted. A folder that does not exist is empty.
fn children(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let cannot = || format!("cannot read {}", folder.display());
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        result => result.with_context(cannot)?,
    };
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = paths.collect::<Result<Vec<_>, _>>().with_context(cannot)?;
    paths.sort();
    Ok(paths)
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Writes a file that only the user can read.
fn write(folder: &Path, name: &str, content: &[u8]) -> anyhow::Result<()> {
    let mut builder = std::fs::DirBuilder::new();
    builder
        .recursive(true)
        .mode(0o700)
        .create(folder)
        .with_context(|| format!("cannot create {}", folder.display()))?;
    let path = folder.join(name);
    config_file::write(&path, content).with_context(|| format!("cannot write {}", path.display()))
}

fn remove(folder: &Path) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str) -> TlsFile {
        TlsFile {
            endpoint: DOCKER.to_owned(),
            name: name.to_owned(),
            content: name.as_bytes().to_vec(),
        }
    }

    #[test]
    fn contexts_lie_where_docker_looks_for_them() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::new(folder.path());
        let mut entry = Entry::new("tls1");
        entry.set_docker("tcp://node:2376", false, vec![file("ca.pem")]);
        store.save(&entry).unwrap();

        // The docker CLI uses this id for this name.
        let id = "5c4200c8a7b6ff9e78145e881517e7aee2bd7ee7e5f1ddeeedfe43489fb36161";
        let contexts = folder.path().join("contexts");
        let metadata = std::fs::read(contexts.join("meta").join(id).join("meta.json")).unwrap();
        let metadata: Value = serde_json::from_slice(&metadata).unwrap();
        assert_eq!(metadata.text("Endpoints.docker.Host"), "tcp://node:2376");
        assert!(contexts.join("tls").join(id).join("docker/ca.pem").exists());
    }

    #[test]
    fn a_saved_context_replaces_the_one_before() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::new(folder.path());
        let mut entry = Entry::new("web");
        entry.metadata["Endpoints"]["other"] = json!({"Host": "kept"});
        entry.set_docker(
            "tcp://node:2376",
            false,
            vec![file("ca.pem"), file("key.pem")],
        );
        store.save(&entry).unwrap();
        assert_eq!(store.get("web").unwrap().files, entry.files);

        entry.set_docker("unix:///run/x.sock", false, Vec::new());
        store.save(&entry).unwrap();
        let found = store.get("web").unwrap();
        assert_eq!(found.files, []);
        assert_eq!(found.host(), "unix:///run/x.sock");
        assert_eq!(found.metadata.text("Endpoints.other.Host"), "kept");
        assert_eq!(
            store
                .client("web", Scope::Cluster, |_| {})
                .unwrap()
                .endpoint()
                .to_string(),
            "unix:///run/x.sock"
        );

        store.remove("web").unwrap();
        assert!(store.list().unwrap().is_empty());
        let error = store.get("web").unwrap_err().to_string();
        assert!(error.contains("context \"web\" does not exist"), "{error}");
    }
}
