//! The volumes, secrets and configs of a service.

use super::Pairs;
use crate::shape::{Shape, Typed, choices, keys};
use crate::short;

keys! {
    pub struct Mount {
        r#type: MountType => Shape::Required(&MountType::SHAPE),
        /// The absolute path of a bind, the key of one of the project's volumes, or an image.
        /// An anonymous volume and a tmpfs have none.
        source: Option<String>,
        target: String => Shape::Required(&Shape::Checked(short::mount_point)),
        read_only: bool,
        consistency: Option<String>,
        bind: BindOptions,
        volume: VolumeOptions,
        tmpfs: TmpfsOptions,
        image: ImageOptions,
    } or short::mount;

    pub struct BindOptions {
        selinux: Option<String> => Shape::Choice(&["z", "Z"]),
        propagation: Option<String>,
        /// The short form sets this.
        create_host_path: bool,
        recursive: Option<String>
            => Shape::Choice(&["enabled", "disabled", "writable", "readonly"]),
    }

    pub struct VolumeOptions {
        labels: Pairs,
        nocopy: bool,
        subpath: Option<String>,
    }

    pub struct TmpfsOptions {
        size: Option<i64> => Shape::Bytes,
        mode: Option<u32>,
    }

    pub struct ImageOptions {
        subpath: Option<String>,
    }

    /// The use of a secret or a config.
    pub struct FileReference {
        /// The key of one of the project's secrets or configs.
        source: String => Shape::REQUIRED_TEXT,
        /// May be relative. For the secrets of a service, the default `/run/secrets/SOURCE` is
        /// filled in; configs and the secrets of a build have `None`.
        target: Option<String>,
        uid: Option<String>,
        gid: Option<String>,
        mode: Option<u32> => Shape::Mode,
    } or short::source;
}

choices! {
    pub enum MountType {
        Volume = "volume",
        Bind = "bind",
        Tmpfs = "tmpfs",
        Image = "image",
        Cluster = "cluster",
        NamedPipe = "npipe",
    }
}
