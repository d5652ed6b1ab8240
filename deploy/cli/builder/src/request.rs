//! One build, as BuildKit's protocol describes it.

use std::collections::BTreeMap;

use serde_json::json;
use shoal_buildkit::control::{CacheOptions, CacheOptionsEntry, Exporter, SolveRequest};
use shoal_buildkit::gateway;

use crate::session::outputs::Target;

/// Frontend that reads Dockerfiles.
const FRONTEND: &str = "dockerfile.v0";

/// Everything that the daemon must know before it begins. Files and secrets follow in the session.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Build {
    /// Options of the frontend, such as `target` and `build-arg:VERSION`.
    pub options: BTreeMap<String, String>,
    pub exports: Vec<Export>,
    pub cache_to: Vec<CacheEntry>,
    pub cache_from: Vec<CacheEntry>,
    /// Privileges that the user grants, such as `network.host`.
    pub entitlements: Vec<String>,
}

/// One output of a build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    /// `moby` for the images of the daemon, `local`, `tar`, `oci`, `docker` or `image`.
    pub kind: String,
    pub attributes: BTreeMap<String, String>,
    /// Place on this machine. `None` if the result stays with the daemon or goes to a registry.
    pub target: Option<Target>,
}

/// A cache outside of the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheEntry {
    /// Such as `registry`, `local` or `inline`.
    pub kind: String,
    pub attributes: BTreeMap<String, String>,
}

impl CacheEntry {
    fn message(&self) -> CacheOptionsEntry {
        CacheOptionsEntry {
            r#type: self.kind.clone(),
            attrs: self.attributes.clone(),
        }
    }
}

impl Build {
    /// Returns the request that announces the build. It names no frontend, because [`Build::question`] does so.
    pub(crate) fn announcement(&self, id: &str, session: &str) -> SolveRequest {
        let exporters = self.exports.iter().map(|export| Exporter {
            r#type: export.kind.clone(),
            attrs: export.attributes.clone(),
        });
        let exporters: Vec<_> = exporters.collect();
        // Daemons from before 2024 read only the old fields.
        let first = exporters.first().cloned().unwrap_or_default();
        SolveRequest {
            r#ref: id.to_owned(),
            session: session.to_owned(),
            exporter_deprecated: first.r#type,
            exporter_attrs_deprecated: first.attrs,
            exporters,
            frontend_attrs: self.all_options(),
            cache: Some(CacheOptions {
                exports: self.cache_to.iter().map(CacheEntry::message).collect(),
                imports: self.cache_from.iter().map(CacheEntry::message).collect(),
                ..CacheOptions::default()
            }),
            entitlements: self.entitlements.clone(),
            ..SolveRequest::default()
        }
    }

    /// Returns the request that lets the frontend read the Dockerfile. With `evaluate`, the answer comes after the
    /// steps of the build.
    pub(crate) fn question(&self, evaluate: bool) -> gateway::SolveRequest {
        gateway::SolveRequest {
            frontend: FRONTEND.to_owned(),
            frontend_opt: self.all_options(),
            allow_result_return: true,
            allow_result_array_ref: true,
            evaluate,
            ..gateway::SolveRequest::default()
        }
    }

    /// Returns the options of the frontend with the caches, which the frontend passes on.
    fn all_options(&self) -> BTreeMap<String, String> {
        let mut options = self.options.clone();
        if !self.cache_from.is_empty() {
            let entry = |cache: &CacheEntry| json!({"Type": cache.kind, "Attrs": cache.attributes});
            let caches: Vec<_> = self.cache_from.iter().map(entry).collect();
            options.insert("cache-imports".to_owned(), json!(caches).to_string());
        }
        options
    }
}

/// Returns a new name for a build or a session.
pub fn new_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_are_named_for_the_daemon_and_for_the_frontend() {
        let cache = CacheEntry {
            kind: "registry".to_owned(),
            attributes: BTreeMap::from([("ref".to_owned(), "app:cache".to_owned())]),
        };
        let build = Build {
            cache_from: vec![cache],
            ..Build::default()
        };
        let announcement = build.announcement("a", "b");
        assert_eq!(announcement.frontend, "");
        assert_eq!(announcement.cache.unwrap().imports[0].r#type, "registry");
        let question = build.question(false);
        assert_eq!(
            question.frontend_opt["cache-imports"],
            r#"[{"Attrs":{"ref":"app:cache"},"Type":"registry"}]"#
        );
    }

    #[test]
    fn old_daemons_find_the_first_export() {
        let export = |kind: &str| Export {
            kind: kind.to_owned(),
            attributes: BTreeMap::new(),
            target: None,
        };
        let build = Build {
            exports: vec![export("moby"), export("tar")],
            ..Build::default()
        };
        let announcement = build.announcement("a", "b");
        assert_eq!(announcement.exporter_deprecated, "moby");
        assert_eq!(announcement.exporters.len(), 2);
    }
}
