//! The top level of a file, and the objects that services share.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::{Pairs, Service};
use crate::shape::{Identity, Shape, keys};
use crate::short;

keys! {
    /// One Compose file.
    pub struct Document {
        version: Option<String>,
        name: Option<String>,
        include: Vec<Include>,
        services: BTreeMap<String, Service>,
        networks: BTreeMap<String, Network>,
        volumes: BTreeMap<String, Volume>,
        secrets: BTreeMap<String, FileObject>,
        configs: BTreeMap<String, FileObject>,
        models: BTreeMap<String, Model>,
    }

    pub struct Include {
        path: Vec<PathBuf> => Shape::Required(&Vec::<PathBuf>::SHAPE),
        project_directory: Option<PathBuf>,
        env_file: Vec<PathBuf>,
    } or short::path;

    pub struct Network {
        /// The name at the daemon: by default `PROJECT_KEY`, or the key if the network is external.
        name: String,
        driver: Option<String>,
        driver_opts: Pairs,
        ipam: Ipam,
        external: bool,
        internal: bool,
        attachable: bool,
        labels: Pairs,
        enable_ipv4: Option<bool>,
        enable_ipv6: Option<bool>,
    }

    pub struct Ipam {
        driver: Option<String>,
        config: Vec<IpamPool> => Shape::List(&IpamPool::SHAPE, Identity::Subnet),
        options: Pairs,
    }

    pub struct IpamPool {
        subnet: Option<String>,
        gateway: Option<String>,
        ip_range: Option<String>,
        aux_addresses: Pairs,
    }

    pub struct Volume {
        /// The name at the daemon: by default `PROJECT_KEY`, or the key if the volume is external.
        name: String,
        driver: Option<String>,
        driver_opts: Pairs,
        external: bool,
        labels: Pairs,
    }

    /// A secret or a config. Unless it is external or has a driver, it has exactly one of `file`,
    /// `environment` and `content`.
    pub struct FileObject {
        /// The name at the daemon: by default `PROJECT_KEY`, or the key if the object is external.
        name: String,
        file: Option<PathBuf>,
        /// The name of a variable in [`Project::environment`](crate::Project::environment).
        environment: Option<String>,
        content: Option<String> => Shape::Shown(&Shape::Text),
        external: bool,
        labels: Pairs,
        driver: Option<String>,
        driver_opts: Pairs,
        template_driver: Option<String>,
    }

    /// A language model for Docker's model runner.
    pub struct Model {
        name: Option<String>,
        model: String => Shape::REQUIRED_TEXT,
        context_size: Option<i64>,
        runtime_flags: Vec<String> => Shape::Command,
    }
}
