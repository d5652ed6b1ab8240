//! Passes each operation on a volume to its driver: `local` or a plugin. On one node, a name belongs to one driver.
//!
//! Unless a function says otherwise, it may wait for a plugin, and must not run on a thread of the async runtime.

use std::path::PathBuf;
use std::sync::Arc;

use shoal_model::{Filters, Volume, VolumeCreate, VolumeList};
use shoal_proto::error::Failure;

use super::plugin_volume::{Lease, PluginVolume};
use super::{ANONYMOUS, DATA, LOCAL, VolumeStore, name, name_taken};

impl VolumeStore {
    /// Returns the names of all drivers. No plugin is contacted.
    pub fn drivers(&self) -> Vec<String> {
        let plugins = self.inner.plugins.installed();
        let names = plugins.iter().map(|plugin| plugin.name.clone());
        std::iter::once(LOCAL.to_owned()).chain(names).collect()
    }

    /// Ends all calls of plugins. The next store unmounts what is left.
    pub fn close(&self) {
        self.inner.plugins.close();
    }

    /// Returns the driver of a volume that this node knows. No plugin is contacted.
    pub fn driver_of(&self, name: &str) -> Option<String> {
        match self.inner.plugins.volume(name) {
            Some(volume) => Some(volume.plugin.name.clone()),
            None => self.inner.get(name).ok().map(|_| LOCAL.to_owned()),
        }
    }

    /// Returns the driver of a volume. The plugins are asked for an unknown name, because another node may have
    /// created the volume.
    pub fn locate(&self, name: &str) -> Result<Option<String>, Failure> {
        if self.driver_of(name).is_none()
            && name::check(name).is_ok()
            && !self.has_folder(name)
            && let Some(driver) = self.inner.plugins.search(name)?
        {
            self.reserve(name, &driver)?.adopt()?;
        }
        Ok(self.driver_of(name))
    }

    /// Returns whether there is local data, which may have been restored while the daemon runs.
    fn has_folder(&self, name: &str) -> bool {
        self.inner.options.root.join(name).join(DATA).exists()
    }

    fn reserve(&self, name: &str, driver: &str) -> Result<Arc<PluginVolume>, Failure> {
        let local = self.inner.known();
        if local.contains_key(name) || self.has_folder(name) {
            return Err(name_taken(name, LOCAL));
        }
        let volume = self.inner.plugins.reserve(name, driver);
        if volume.plugin.name != driver {
            return Err(name_taken(name, &volume.plugin.name));
        }
        Ok(volume)
    }

    /// Creates a volume. If a volume of this name exists, returns the existing volume unchanged. A request without
    /// a driver accepts the volume of any driver.
    ///
    /// # Errors
    /// The name or an option is invalid, another driver has the name, or the driver failed.
    pub fn create(&self, request: VolumeCreate) -> Result<Volume, Failure> {
        let request = self.named(request);
        name::check(&request.name)?;
        let is_anonymous = request
            .labels
            .as_ref()
            .is_some_and(|labels| labels.contains_key(ANONYMOUS));
        let driver = match request.driver.as_str() {
            "" if is_anonymous => None,
            "" => self.locate(&request.name)?,
            driver => Some(driver.to_owned()),
        };
        match driver.filter(|driver| driver != LOCAL) {
            Some(driver) => self.reserve(&request.name, &driver)?.create(request),
            None => self.create_local(request),
        }
    }

    /// Returns a volume. Fails with `get x: no such volume` if it does not exist.
    pub fn inspect(&self, name: &str) -> Result<Volume, Failure> {
        self.locate(name)?;
        match self.inner.plugins.volume(name) {
            Some(volume) => volume.inspect(),
            None => Ok(self.inner.show(name, &self.inner.get(name)?.record)),
        }
    }

    /// Lists volumes, sorted by name. Supports the filters `name`, `label`, `dangling` and
    /// `driver`.
    pub fn list(&self, filters: &Filters) -> Result<VolumeList, Failure> {
        filters.check(&["dangling", "name", "driver", "label"])?;
        let dangling = filters.boolean("dangling")?;
        let inner = &*self.inner;
        let (of_plugins, warnings) = inner.plugins.list();

        let mut volumes = Vec::from_iter(
            inner
                .known()
                .iter()
                .map(|(name, known)| inner.show(name, &known.record)),
        );
        volumes.extend(of_plugins);
        volumes.sort_by(|one, other| one.name.cmp(&other.name));
        volumes.dedup_by(|one, other| one.name == other.name);
        volumes.retain(|volume| {
            filters.matches("name", &volume.name)
                && filters.matches_exactly("driver", &volume.driver)
                && filters.matches_labels("label", &volume.labels.clone().unwrap_or_default())
                && dangling.is_none_or(|dangling| inner.users(&volume.name).is_empty() == dangling)
        });
        Ok(VolumeList {
            volumes,
            warnings: (!warnings.is_empty()).then_some(warnings),
        })
    }

    /// Removes a volume with its data. With `force`, a missing volume is not an error.
    ///
    /// # Errors
    /// A container refers to the volume, or the driver failed.
    pub fn remove(&self, name: &str, force: bool) -> Result<(), Failure> {
        match self.inner.plugins.volume(name) {
            Some(volume) => volume.remove(force, &|| self.inner.check_unused(name)),
            None => self.inner.copies().remove(name, force),
        }
    }

    /// Mounts the volume for a container, and returns the path of the data. Repeated calls for the same container
    /// have no effect.
    ///
    /// # Errors
    /// The volume does not exist, or mounting failed.
    pub fn mount(&self, name: &str, container: &str) -> Result<PathBuf, Failure> {
        match self.inner.plugins.volume(name) {
            Some(volume) => volume.mount(container, &name::random(&self.inner.options.entropy)),
            None => self.mount_local(name, container, false),
        }
    }

    /// Records after a restart of the daemon that a running container uses the volume. No plugin is contacted.
    pub fn claim(&self, name: &str, container: &str) -> Result<(), Failure> {
        let Some(volume) = self.inner.plugins.volume(name) else {
            return self.mount_local(name, container, true).map(drop);
        };
        volume.set_used(container, true);
        Ok(())
    }

    /// Records that a container no longer uses the volume, and lets the driver unmount it.
    pub fn unmount(&self, name: &str, container: &str) -> Result<(), Failure> {
        match self.inner.plugins.volume(name) {
            Some(volume) => volume.unmount(container),
            None => self.unmount_local(name, container),
        }
    }

    /// Returns a value that replaces the call of [`Self::unmount`]; `None` for a local volume.
    pub(crate) fn lease(&self, name: &str, container: &str) -> Option<Lease> {
        Some(Lease {
            volume: self.inner.plugins.volume(name)?,
            container: container.to_owned(),
        })
    }

    /// Unmounts the volumes that an earlier daemon left mounted, without waiting for plugins. Call this after a
    /// restart, once [`Self::claim`] was called for all running containers.
    pub fn unmount_unused(&self) {
        self.unmount_unused_local();
        for volume in self.inner.plugins.volumes() {
            volume.clean_in_background();
        }
    }

    /// Returns the path of a mounted volume's data.
    pub(super) fn mounted_path(&self, name: &str) -> Result<PathBuf, Failure> {
        match self
            .inner
            .plugins
            .volume(name)
            .and_then(|volume| volume.any_path())
        {
            Some(path) => Ok(path),
            None => self.inner.get(name).map(|_| self.inner.data_path(name)),
        }
    }
}
