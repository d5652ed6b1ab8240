//! The keys `build` and `develop` of a service.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::{FileReference, Hook, Pairs, Ulimit};
use crate::shape::{Shape, Typed, choices, keys};
use crate::short;

keys! {
    pub struct Build {
        /// An absolute path or a URL.
        context: String => Shape::Context,
        /// Relative to the context. `None` only together with `dockerfile_inline`.
        dockerfile: Option<String>,
        dockerfile_inline: Option<String>,
        /// Absolute paths, URLs, or `service:NAME`.
        additional_contexts: Pairs => Shape::Map(&Shape::Context),
        /// Arguments without a value in the files and in the environment are left out.
        args: Pairs => Shape::Map(&Shape::Variable),
        cache_from: Vec<String>,
        cache_to: Vec<String>,
        entitlements: Vec<String>,
        /// `HOST=ADDRESS`.
        extra_hosts: Vec<String> => Shape::Hosts,
        isolation: Option<String>,
        labels: Pairs,
        network: Option<String>,
        no_cache: bool,
        platforms: Vec<String>,
        privileged: bool,
        /// `true`, `false` or attributes such as `mode=max`, like `sbom`.
        provenance: Option<String>,
        pull: bool,
        sbom: Option<String>,
        secrets: Vec<FileReference>,
        shm_size: Option<i64> => Shape::Bytes,
        /// The path of a key or socket for each id. An empty path means the caller's agent.
        ssh: Pairs => Shape::Map(&Shape::Path),
        tags: Vec<String>,
        target: Option<String>,
        ulimits: BTreeMap<String, Ulimit>,
    } or short::build;

    pub struct Develop {
        watch: Vec<Watch>,
    }

    pub struct Watch {
        path: PathBuf => Shape::Required(&Shape::Path),
        action: WatchAction => Shape::Required(&WatchAction::SHAPE),
        /// Set for all actions that copy files.
        target: Option<String>,
        exec: Option<Hook>,
        include: Vec<String>,
        ignore: Vec<String>,
        initial_sync: bool,
    }
}

choices! {
    pub enum WatchAction {
        Sync = "sync",
        Rebuild = "rebuild",
        Restart = "restart",
        SyncRestart = "sync+restart",
        SyncExec = "sync+exec",
    }
}

impl Build {
    /// Returns the services whose images are contexts of this build.
    pub fn bases(&self) -> impl Iterator<Item = &str> {
        let places = self.additional_contexts.values();
        places.filter_map(|place| place.strip_prefix("service:"))
    }
}
