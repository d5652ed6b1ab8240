//! Removes old sent images that no service has got. Pipelines send one for each commit, and deployers cannot prune.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::error::Failure;

use super::is_sent;
use crate::catalog::Catalog;
use crate::reference::Reference;
use crate::store::inner::Inner;
use crate::store::remove::prune::{protected, remove_by};
use crate::store::remove::remove;
use crate::types::ImageRemoveOptions;

/// Number of unused images that each repository keeps.
const SPARES: usize = 10;
/// Time after which an unused image expires in any case.
const LONGEST_LIFE: Duration = Duration::from_secs(7 * 24 * 3600);
/// Time for which each image stays, because its deployment may be on the way.
const SHORTEST_LIFE: Duration = Duration::from_secs(3600);

pub(super) fn remove_expired(inner: &Inner, needed: &[String]) -> Result<Vec<String>, Failure> {
    // A change writes the whole catalog.
    if expired_names(inner, &inner.catalog.load_full(), needed).is_empty() {
        return Ok(Vec::new());
    }

    let users = |image: &_| inner.users(image);
    let removed = remove_by(inner, |catalog| {
        let mut steps = Vec::new();
        for name in expired_names(inner, catalog, needed) {
            // The last tag of a repository takes the digests along.
            if catalog.references.contains_key(&name) {
                let options = ImageRemoveOptions::default();
                steps.extend(remove(catalog, &name.to_string(), options, &users)?);
            }
        }
        Ok(steps)
    })?;
    let names = removed.items.into_iter().filter_map(|item| item.untagged);
    Ok(names.collect())
}

fn expired_names(inner: &Inner, catalog: &Catalog, needed: &[String]) -> Vec<Reference> {
    let sent = Vec::from_iter(catalog.references.iter().filter(|(name, _)| is_sent(name)));
    if sent.is_empty() {
        return Vec::new();
    }

    let mut kept = protected(inner, catalog);
    let found = needed.iter().filter_map(|name| catalog.find(name).ok());
    kept.extend(found.map(|image| image.id()));

    // The unused images of each repository, the last used first.
    let mut unused = BTreeMap::<String, BTreeSet<_>>::new();
    for (name, id) in &sent {
        let is_unused = !kept.contains(*id) && inner.users(id).is_empty();
        if let Some(image) = catalog.images.get(*id).filter(|_| is_unused) {
            let repository = unused.entry(name.name()).or_default();
            repository.insert((Reverse(image.last_use()), **id));
        }
    }

    let now = inner.options.clock.now();
    let mut expired = BTreeSet::new();
    for (repository, images) in unused {
        for (newer, (Reverse(last_use), id)) in images.into_iter().enumerate() {
            if now.since(last_use) > life(newer) {
                expired.insert((repository.clone(), id));
            }
        }
    }

    let chosen = sent
        .into_iter()
        .filter(|(name, id)| expired.contains(&(name.name(), **id)));
    chosen.map(|(name, _)| name.clone()).collect()
}

/// Returns how long an unused image stays if its repository has `newer` unused images.
const fn life(newer: usize) -> Duration {
    if newer < SPARES {
        LONGEST_LIFE
    } else {
        SHORTEST_LIFE
    }
}
