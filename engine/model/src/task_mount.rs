//! The options of a task's mount in Docker's JSON, both for clients and for the engine.

use shoal_proto::spec::{Mount, ReadOnlyDepth};

use crate::{BindOptions, TmpfsOptions};

impl From<&Mount> for BindOptions {
    fn from(mount: &Mount) -> Self {
        Self {
            propagation: mount.propagation.clone(),
            non_recursive: mount.non_recursive,
            create_mountpoint: mount.create_source,
            read_only_non_recursive: mount.read_only_depth == Some(ReadOnlyDepth::Top),
            read_only_force_recursive: mount.read_only_depth == Some(ReadOnlyDepth::All),
        }
    }
}

impl From<&Mount> for TmpfsOptions {
    fn from(mount: &Mount) -> Self {
        let options = mount.tmpfs_options.iter();
        let options: Vec<Vec<String>> = options
            .map(|option| option.splitn(2, '=').map(str::to_owned).collect())
            .collect();
        Self {
            size_bytes: i64::try_from(mount.tmpfs_size_bytes).unwrap_or(i64::MAX),
            mode: mount.tmpfs_mode,
            options: (!options.is_empty()).then_some(options),
        }
    }
}
