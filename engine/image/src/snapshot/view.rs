//! The files of layers outside of containers, for builds.

use std::io::Write;
use std::path::Path;

use shoal_engine_sys::fs::Directory;
use shoal_engine_sys::mount::Overlay;
use shoal_host::remap::IdMap;
use shoal_proto::error::Failure;

use super::copy::copy_stack;
use super::stack::Stack;
use super::{MountedRoot, Snapshots, diff, init, layer};
use crate::Digest;
use crate::failure::failed;

impl Snapshots {
    /// Mounts a read-only view of some layers, which start with the lowest.
    pub(crate) fn open_layers(&self, layers: &[Digest]) -> Result<MountedRoot, Failure> {
        let cannot = |error| failed("cannot mount the layers", &error);
        let links = self.inner.layers.links_path();
        let mut lower = self.lower_names(layers)?;
        if lower.is_empty() {
            return MountedRoot::new(None, &links.join(init::EMPTY)).map_err(cannot);
        }
        lower.push(init::EMPTY.to_owned());
        let overlay = Overlay {
            layers: links,
            lower,
            ..Overlay::default()
        };
        let mounted = overlay
            .open()
            .and_then(|tree| MountedRoot::new(Some(tree), Path::new("")));
        mounted.map_err(cannot)
    }

    /// Copies the files of some layers, and with `with_init` also those that every container needs,
    /// to a directory, whose own files stay. The copies belong to the users that `map` has for
    /// their owners.
    pub(crate) fn copy_layers(
        &self,
        layers: &[Digest],
        with_init: bool,
        to: &Directory,
        map: Option<&IdMap>,
    ) -> Result<(), Failure> {
        let stack = self.stack(layers, with_init)?;
        copy_stack(&stack, to, map).map_err(|error| failed("cannot copy the layers", &error))
    }

    fn stack(&self, layers: &[Digest], with_init: bool) -> Result<Stack, Failure> {
        let open = if with_init {
            Stack::open
        } else {
            Stack::open_layers
        };
        Ok(open(&self.inner.layers, layers)?)
    }

    /// Compares a changed copy with what [`Self::copy_layers`] made it from, and writes the tar
    /// archive of a layer with the differences. Writes nothing and returns false if there are none.
    pub(crate) fn write_changes(
        &self,
        copy: &Directory,
        layers: &[Digest],
        with_init: bool,
        map: Option<&IdMap>,
        output: &mut impl Write,
    ) -> Result<bool, Failure> {
        let cannot = |error| failed("cannot pack the changes of a build step", &error);
        let stack = self.stack(layers, with_init)?;
        let changes = diff::compare(copy, stack, false, map).map_err(cannot)?.0;
        if changes.is_empty() {
            return Ok(false);
        }
        layer::pack(copy, &changes, map.cloned(), output).map_err(cannot)?;
        Ok(true)
    }
}
