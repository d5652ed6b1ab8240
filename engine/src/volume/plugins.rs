//! The volume plugins of this node, and those of their volumes that the node has used.
//!
//! ## Design notes
//! No lock of this table is held during a call, so a silent plugin holds up only the users of its own volumes, and of
//! unknown names. Questions to all plugins run side by side.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_model::Volume;
use shoal_proto::error::Failure;
use tokio_util::sync::CancellationToken;

use super::plugin::{CallError, Described, Plugin, QUERY_LIMIT, SEARCH_LIMIT};
use super::plugin_volume::{PluginRecord, PluginVolume};
use super::{discovery, name};

/// Folder beside the local volumes, with a file for each volume of a plugin. No volume can have this name.
const RECORDS: &str = ".plugins";

type Found = Result<Vec<Described>, CallError>;

pub(super) struct Plugins {
    records: PathBuf,
    folders: Vec<PathBuf>,
    closed: CancellationToken,
    clients: Mutex<BTreeMap<String, Arc<Plugin>>>,
    volumes: Mutex<BTreeMap<String, Arc<PluginVolume>>>,
}

impl Plugins {
    /// Reads the records below `root`. No plugin is contacted.
    pub(super) fn open(root: &Path, folders: Vec<PathBuf>) -> io::Result<Self> {
        let plugins = Self {
            records: root.join(RECORDS),
            folders,
            closed: CancellationToken::new(),
            clients: Mutex::default(),
            volumes: Mutex::default(),
        };
        if !plugins.records.try_exists()? {
            return Ok(plugins);
        }

        for entry in std::fs::read_dir(&plugins.records)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name::check(&name).is_ok()
                && let Err(error) = plugins.read(&name)
            {
                tracing::error!(
                    volume = name, %error,
                    "cannot read the record of a plugin's volume: create the volume again, which keeps its data"
                );
            }
        }
        Ok(plugins)
    }

    fn read(&self, name: &str) -> io::Result<()> {
        let record: PluginRecord =
            serde_json::from_slice(&std::fs::read(self.records.join(name))?)?;
        let plugin = self.client(&record.driver);
        let volume = PluginVolume::new(name, plugin, &self.records, Some(record));
        self.volumes.lock().insert(name.to_owned(), volume);
        Ok(())
    }

    pub(super) fn close(&self) {
        self.closed.cancel();
    }

    fn client(&self, name: &str) -> Arc<Plugin> {
        let mut clients = self.clients.lock();
        // Misspelled names would otherwise pile up.
        clients.retain(|_, known| Arc::strong_count(known) > 1 || known.serves_volumes().is_some());
        let new = || Arc::new(Plugin::new(name, self.folders.clone(), self.closed.clone()));
        Arc::clone(clients.entry(name.to_owned()).or_insert_with(new))
    }

    /// Returns the installed plugins, except those that are known to be no volume drivers.
    pub(super) fn installed(&self) -> Vec<Arc<Plugin>> {
        let names = discovery::names(&self.folders);
        let plugins = names.iter().map(|name| self.client(name));
        plugins
            .filter(|plugin| plugin.serves_volumes() != Some(false))
            .collect()
    }

    pub(super) fn volume(&self, name: &str) -> Option<Arc<PluginVolume>> {
        self.volumes
            .lock()
            .get(name)
            .filter(|volume| volume.is_stored())
            .cloned()
    }

    pub(super) fn volumes(&self) -> Vec<Arc<PluginVolume>> {
        self.volumes
            .lock()
            .values()
            .filter(|volume| volume.is_stored())
            .cloned()
            .collect()
    }

    /// Returns the plugin that has a volume of this name, or is creating one.
    pub(super) fn owner(&self, name: &str) -> Option<String> {
        let volumes = self.volumes.lock();
        let volume = volumes.get(name).filter(|volume| has_name(volume))?;
        Some(volume.plugin.name.clone())
    }

    /// Returns the volume of this name, which may belong to another plugin. A free name is reserved for `driver`
    /// until the caller drops the volume.
    pub(super) fn reserve(&self, name: &str, driver: &str) -> Arc<PluginVolume> {
        let mut volumes = self.volumes.lock();
        volumes.retain(|_, volume| has_name(volume));
        let new = || PluginVolume::new(name, self.client(driver), &self.records, None);
        Arc::clone(volumes.entry(name.to_owned()).or_insert_with(new))
    }

    /// Asks all plugins for a volume, and returns the name of the first one that has it.
    ///
    /// # Errors
    /// A plugin may have the volume, but does not tell. A new local volume would hide its data.
    pub(super) fn search(&self, name: &str) -> Result<Option<String>, Failure> {
        let ask = |plugin: &Plugin| {
            let _permit = plugin.admit()?;
            Ok(vec![plugin.get(name, SEARCH_LIMIT)?])
        };

        let mut result = Ok(None);
        for (plugin, found) in self.ask_all(&ask) {
            match found {
                Ok(_) => return Ok(Some(plugin.name.clone())),
                Err(CallError::Refused(_) | CallError::OtherKind | CallError::Missing) => {}
                // Any program may have left a dead socket.
                Err(CallError::Unreachable(reason)) if !self.has_served(&plugin) => {
                    tracing::warn!(
                        volume = name,
                        plugin = plugin.name,
                        reason,
                        "cannot ask a plugin for a volume"
                    )
                }
                Err(error) => {
                    let mut failure = plugin.failure("look up", name, &error);
                    failure.message += &format!(
                        "; repair the plugin, or create a local volume with `shoal volume create {name}`"
                    );
                    result = Err(failure);
                }
            }
        }
        result
    }

    /// Returns whether the plugin has ever acted as a volume driver on this node.
    fn has_served(&self, plugin: &Plugin) -> bool {
        plugin.serves_volumes() == Some(true)
            || self
                .volumes()
                .iter()
                .any(|volume| volume.plugin.name == plugin.name)
    }

    /// Returns the volumes of all plugins, and a warning for each plugin that fails. The records stand in for the
    /// list of a plugin that fails or is missing.
    pub(super) fn list(&self) -> (Vec<Volume>, Vec<String>) {
        let mut unlisted = self.volumes();
        let mut volumes = Vec::new();
        let mut warnings = Vec::new();
        for (plugin, found) in self.ask_all(&|plugin| plugin.list(QUERY_LIMIT)) {
            match found {
                Ok(listed) => {
                    unlisted.retain(|volume| volume.plugin.name != plugin.name);
                    volumes.extend(listed.into_iter().filter_map(|one| self.show(&plugin, one)));
                }
                Err(CallError::OtherKind) => {}
                Err(error) => warnings.push(format!("volume plugin {} {error}", plugin.name)),
            }
        }
        volumes.extend(
            unlisted
                .iter()
                .map(|volume| volume.show(Described::default())),
        );
        (volumes, warnings)
    }

    /// Returns `None` if the name stands for the volume of another plugin on this node.
    fn show(&self, plugin: &Plugin, described: Described) -> Option<Volume> {
        match self.volume(&described.name) {
            Some(known) => (known.plugin.name == plugin.name).then(|| known.show(described)),
            None => Some(PluginRecord::of(&plugin.name).show(plugin, described)),
        }
    }

    fn ask_all(&self, ask: &(dyn Fn(&Plugin) -> Found + Sync)) -> Vec<(Arc<Plugin>, Found)> {
        let answers = Mutex::new(BTreeMap::new());
        std::thread::scope(|scope| {
            for plugin in self.installed() {
                let answers = &answers;
                scope.spawn(move || {
                    let found = ask(&plugin);
                    answers.lock().insert(plugin.name.clone(), (plugin, found));
                });
            }
        });
        answers.into_inner().into_values().collect()
    }
}

/// Returns whether a volume in the table exists, or a thread is still working on it.
fn has_name(volume: &Arc<PluginVolume>) -> bool {
    Arc::strong_count(volume) > 1 || volume.is_stored()
}

#[cfg(test)]
mod tests;
