//! Turns what a client returns into the result of its build, which exporters read.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::Map;
use shoal_buildkit::gateway::result::Result as Outcome;
use shoal_buildkit::{gateway, pb};
use shoal_image::oci::platform::Platform;

use super::Bridge;
use crate::BuildError;
use crate::export::{BuildResult, Target};
use crate::statement::AttestedFiles;

const CONFIG: &str = "containerimage.config";

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Platforms {
    platforms: Vec<NamedPlatform>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NamedPlatform {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Platform")]
    platform: Platform,
}

/// Returns the references of a result by the id of their platform. Without ids, the key is empty.
pub(crate) fn references(result: &gateway::Result) -> BTreeMap<String, String> {
    match &result.result {
        None => BTreeMap::new(),
        Some(Outcome::Ref(reference)) => [(String::new(), reference.id.clone())].into(),
        Some(Outcome::RefDeprecated(id)) => [(String::new(), id.clone())].into(),
        Some(Outcome::Refs(map)) => {
            let references = map.refs.iter();
            references
                .map(|(platform, reference)| (platform.clone(), reference.id.clone()))
                .collect()
        }
        Some(Outcome::RefsDeprecated(map)) => map.refs.clone(),
    }
}

impl Bridge {
    /// Runs all steps that a result needs.
    pub(super) async fn evaluate(&self, result: &gateway::Result) -> Result<(), BuildError> {
        let references = references(result);
        let trees = references.values().map(|id| self.tree(id));
        try_join_all(trees).await.map(drop)
    }

    /// Returns the files for each platform, with their metadata, and the graphs that made them. Runs their steps.
    pub(crate) async fn build_result(
        &self,
        result: gateway::Result,
    ) -> Result<(BuildResult, BTreeMap<String, pb::Definition>), BuildError> {
        let (parts, metadata) = parts(result)?;
        let trees = parts.iter().map(|part| self.tree(&part.reference));
        let trees = try_join_all(trees).await?;

        let mut targets = Vec::with_capacity(parts.len());
        let mut definitions = BTreeMap::new();
        for (part, tree) in parts.into_iter().zip(trees) {
            let mut attested = Vec::with_capacity(part.attestations.len());
            for message in part.attestations {
                let reference = message.r#ref.as_ref();
                let reference = reference.map_or("", |reference| &reference.id);
                attested.push(AttestedFiles {
                    tree: self.tree(reference).await?,
                    message,
                });
            }
            if let Some(definition) = self.definition(&part.reference) {
                definitions.insert(part.id.clone(), definition);
            }
            targets.push(Target {
                id: part.id,
                platform: part.platform,
                tree,
                config: part.config,
                config_fields: Map::new(),
                metadata: part.metadata,
                attested,
                statements: Vec::new(),
            });
        }
        Ok((BuildResult { targets, metadata }, definitions))
    }
}

/// The result for one platform.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) reference: String,
    /// Name of the platform in metadata, such as `linux/amd64`.
    pub(super) id: String,
    pub(super) platform: Platform,
    /// Configuration of the image; empty if there is none.
    pub(super) config: Bytes,
    pub(super) metadata: BTreeMap<String, Bytes>,
    pub(super) attestations: Vec<gateway::Attestation>,
}

/// Splits a result into its platforms. Returns the metadata of all platforms, too.
pub(super) fn parts(
    result: gateway::Result,
) -> Result<(Vec<Part>, BTreeMap<String, Bytes>), BuildError> {
    let references = references(&result);
    let mut attestations = result.attestations;
    let mut metadata = result.metadata;
    let platforms = match metadata.get("refs.platforms") {
        Some(json) => serde_json::from_slice(json).map_err(|error| {
            BuildError::invalid(format!("cannot read the platforms of the result: {error}"))
        })?,
        None => Platforms::default(),
    };

    let mut parts = Vec::with_capacity(references.len());
    for (key, reference) in references {
        // A client without a result returns one empty reference.
        if key.is_empty() && reference.is_empty() && !metadata.contains_key(CONFIG) {
            continue;
        }
        let (id, platform) = platform_of(&key, &platforms);
        let mut own = take_own(&mut metadata, &key);
        let attested = attestations
            .remove(&id)
            .or_else(|| attestations.remove(&key));
        parts.push(Part {
            reference,
            attestations: attested.map_or_else(Vec::new, |list| list.attestation),
            id,
            platform,
            config: own.remove(CONFIG).unwrap_or_default(),
            metadata: own,
        });
    }
    Ok((parts, metadata))
}

/// Returns the id and the platform of a reference. A single reference has no key.
fn platform_of(key: &str, platforms: &Platforms) -> (String, Platform) {
    let mut named = platforms.platforms.iter();
    let found = if key.is_empty() {
        named.next()
    } else {
        named.find(|platform| platform.id == key)
    };
    match found {
        Some(found) => (found.id.clone(), found.platform.clone()),
        None if key.is_empty() => {
            let host = Platform::host();
            (format!("{}/{}", host.os, host.architecture), host)
        }
        None => (key.to_owned(), Platform::parse(key).or_host()),
    }
}

/// Removes the metadata of one platform, whose names end with its id. All metadata of images belongs to a
/// single reference.
fn take_own(metadata: &mut BTreeMap<String, Bytes>, key: &str) -> BTreeMap<String, Bytes> {
    let suffix = format!("/{key}");
    let own_name = |name: &str| {
        if key.is_empty() {
            name.starts_with("containerimage.").then(|| name.to_owned())
        } else {
            name.strip_suffix(&suffix).map(str::to_owned)
        }
    };
    let names: Vec<_> = metadata
        .keys()
        .filter_map(|name| Some((name.clone(), own_name(name)?)))
        .collect();
    let own = names
        .into_iter()
        .filter_map(|(name, own)| Some((own, metadata.remove(&name)?)));
    own.collect()
}

/// Returns a result in the form that a client understands. Old clients know references without definitions.
pub(super) fn for_client(mut result: gateway::Result, takes_arrays: bool) -> gateway::Result {
    if takes_arrays {
        return result;
    }
    result.result = match result.result {
        Some(Outcome::Ref(reference)) => Some(Outcome::RefDeprecated(reference.id)),
        Some(Outcome::Refs(map)) => {
            let references = map.refs.into_iter();
            Some(Outcome::RefsDeprecated(gateway::RefMapDeprecated {
                refs: references
                    .map(|(key, reference)| (key, reference.id))
                    .collect(),
            }))
        }
        other => other,
    };
    result
}
