//! Decides what `docker rmi` removes. The result is a list of steps, which `prune.rs` then carries
//! out.

pub(crate) mod prune;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::error::Failure;

use super::variant::no_platform;
use crate::catalog::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::failure::invalid;
use crate::oci::platform::Platform;
use crate::reference::{AnyReference, Reference};
use crate::types::{ImageRemoveOptions, ImageUser};

/// A step of a removal.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    /// Remove a reference to an image.
    Untag(Digest, String),
    /// Delete an image, and then those of its layers that no other image or container uses.
    Delete(Arc<ImageEntry>),
}

/// Function that returns the containers that use an image.
pub(crate) type Users<'a> = &'a dyn Fn(&Digest) -> Vec<ImageUser>;

/// Plans the removal of an image for `docker rmi`, and applies the plan to `catalog`.
///
/// # Errors
/// Fails if the image does not exist or is in use. The catalog may then be partly changed, so the
/// caller must discard it.
pub(crate) fn remove(
    catalog: &mut Catalog,
    name: &str,
    options: ImageRemoveOptions,
    users: Users<'_>,
) -> Result<Vec<Step>, Failure> {
    let variants = catalog.variants();
    let steps = remove_named(catalog, name, options, users)?;
    let mut removal = Removal {
        catalog,
        steps,
        users,
        force: false,
    };
    // The images for other platforms go with the last name of their index.
    if !options.no_prune && !variants.is_empty() {
        for id in variants.difference(&removal.catalog.variants()) {
            if removal.references(id).is_empty() {
                removal.delete(id, true, true)?;
            }
        }
    }
    Ok(removal.steps)
}

/// Plans the removal of an image with all its names, as [`remove`] does for one name. Force is not used, because it
/// would also override a container that is created just now.
pub(crate) fn remove_with_names(
    catalog: &mut Catalog,
    id: &Digest,
    users: Users<'_>,
) -> Result<Vec<Step>, Failure> {
    let options = ImageRemoveOptions::default();
    let names = Vec::from_iter(catalog.references_of(id).into_iter().cloned());
    if names.is_empty() {
        return remove(catalog, &id.to_string(), options, users);
    }

    let mut steps = Vec::new();
    for name in names {
        // The last tag of a repository takes the digests along.
        if catalog.references.contains_key(&name) {
            steps.extend(remove(catalog, &name.to_string(), options, users)?);
        }
    }
    Ok(steps)
}

fn remove_named(
    catalog: &mut Catalog,
    name: &str,
    options: ImageRemoveOptions,
    users: Users<'_>,
) -> Result<Vec<Step>, Failure> {
    let image = Arc::clone(catalog.find(name)?);
    let id = image.id();
    let mut removal = Removal {
        catalog,
        steps: Vec::new(),
        users,
        force: options.force,
    };

    let references = removal.references(&id);
    let by_id = id.to_string().starts_with(name)
        || id.hex().starts_with(name)
        || matches!(AnyReference::parse(name), Ok(AnyReference::Id(_)));
    let mut quiet = false;

    if by_id {
        if removal.untag_index(name, &references) {
            return Ok(removal.steps);
        }
        // If the image has only one tag, removing the image by its ID also removes the tag.
        if is_single(&references) {
            removal.check(&id, false)?;
            removal.untag_all(&id);
        }
    } else {
        if !options.force
            && is_single(&references)
            && let Some((id, user)) = removal.user_of(name, &id)
        {
            return Err(Failure::conflict(format!(
                "conflict: unable to remove repository reference {name:?} (must force) - \
                 container {} is using its referenced image {}",
                short(&user.container_id),
                id.short()
            )));
        }

        let reference = Reference::parse(name).map_err(invalid)?.for_lookup();
        for known in removal.catalog.names_for(&reference) {
            removal.untag(&known);
        }

        let mut left = removal.references(&id);
        // Removing the last tag of a repository also removes the repository's digest references.
        let tagged = left
            .iter()
            .any(|other| other.digest().is_none() && other.name() == reference.name());
        if reference.digest().is_none() && !tagged {
            for other in left.iter().filter(|other| other.name() == reference.name()) {
                removal.untag(other);
            }
            left = removal.references(&id);
        }
        if !left.is_empty() {
            return Ok(removal.steps);
        }
        quiet = true;
    }

    removal.delete(&id, !options.no_prune, quiet)?;
    Ok(removal.steps)
}

/// Plans the removal of the images for some platforms from an image that has several, and applies the
/// plan to `catalog`. References to a removed image then mean the image for another platform.
///
/// # Errors
/// Fails if an image is missing or in use. The caller must then discard the catalog.
pub(crate) fn remove_platforms(
    catalog: &mut Catalog,
    name: &str,
    platforms: &[Platform],
    options: ImageRemoveOptions,
    users: Users<'_>,
) -> Result<Vec<Step>, Failure> {
    let image = Arc::clone(catalog.find(name)?);
    let target = catalog.target_of(name, &image.id());
    let listed = target.map(|target| catalog.manifests.images(&target));
    let mut stored: BTreeSet<Digest> = listed
        .into_iter()
        .flatten()
        .map(|(_, config, _)| config.digest)
        .filter(|id| catalog.images.contains_key(id))
        .collect();
    stored.insert(image.id());

    let mut selected = BTreeSet::new();
    for platform in platforms {
        let fits = |id: &&Digest| {
            let image = catalog.images.get(*id);
            image.is_some_and(|image| platform.equals(&image.document.platform()))
        };
        let found = stored.iter().find(fits);
        selected.insert(*found.ok_or_else(|| no_platform(name, platform))?);
    }
    let Some(left) = stored.difference(&selected).next().copied() else {
        let steps = remove(catalog, name, options, users)?;
        let has_other_name = catalog.images.contains_key(&image.id());
        let mut removal = Removal {
            catalog,
            steps,
            users,
            force: options.force,
        };
        for id in selected.iter().filter(|_| !has_other_name) {
            if removal.references(id).is_empty() {
                removal.delete(id, !options.no_prune, true)?;
            }
        }
        return Ok(removal.steps);
    };

    let mut removal = Removal {
        catalog,
        steps: Vec::new(),
        users,
        force: options.force,
    };
    for id in selected {
        // The platforms of a build are each other's parents only to stay together.
        removal.catalog.skip_parent(&id, &stored);
        removal.check(&id, false)?;
        for reference in removal.references(&id) {
            let known = reference
                .digest()
                .or_else(|| removal.catalog.targets.get(&reference));
            if target.is_some_and(|index| names_part(removal.catalog, &reference, &index)) {
                removal.untag(&reference);
                continue;
            }
            if known != target.as_ref() {
                let message = "image is referenced in multiple repositories".to_owned();
                let in_use = InUse {
                    hard: true,
                    used: false,
                    message,
                };
                return Err(conflict(&id, &in_use));
            }
            removal.catalog.references.insert(reference, left);
        }
        removal
            .steps
            .extend(removal.catalog.images.remove(&id).map(Step::Delete));
    }
    Ok(removal.steps)
}

/// Returns whether a reference has the digest of one platform of an index that its repository has, too. The push of
/// one platform adds such a name.
fn names_part(catalog: &Catalog, reference: &Reference, index: &Digest) -> bool {
    let is_listed = |manifest| catalog.manifests.config_in(index, manifest).is_some();
    let mut names = catalog.targets();
    reference.digest().is_some_and(is_listed)
        && names.any(|(name, target)| target == *index && name.name() == reference.name())
}

/// Returns the first 12 characters of an ID.
fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// Returns whether the references belong to one repository and contain at most one tag.
fn is_single(references: &[Reference]) -> bool {
    if references.len() <= 1 {
        return true;
    }

    let mut tags = references
        .iter()
        .filter(|reference| reference.digest().is_none());
    let single = tags.next().or(references.first());
    if tags.next().is_some() {
        return false;
    }

    let names: BTreeSet<String> = references
        .iter()
        .filter(|reference| reference.digest().is_some())
        .map(Reference::name)
        .collect();
    names.len() == 1 && single.is_some_and(|single| names.contains(&single.name()))
}

struct Removal<'a> {
    catalog: &'a mut Catalog,
    steps: Vec<Step>,
    users: Users<'a>,
    force: bool,
}

/// Reason why an image cannot be deleted.
struct InUse {
    hard: bool,
    used: bool,
    message: String,
}

impl Removal<'_> {
    fn references(&self, id: &Digest) -> Vec<Reference> {
        self.catalog
            .references_of(id)
            .into_iter()
            .cloned()
            .collect()
    }

    fn untag(&mut self, reference: &Reference) {
        if let Some(id) = self.catalog.unname(reference) {
            self.steps.push(Step::Untag(id, reference.familiar()));
        }
    }

    /// Removes the names of one build, if `name` is the digest of its index and other builds share its image.
    /// Returns whether it has.
    fn untag_index(&mut self, name: &str, references: &[Reference]) -> bool {
        let Ok(AnyReference::Id(index)) = AnyReference::parse(name) else {
            return false;
        };
        let own = self
            .catalog
            .targets()
            .filter(|(_, target)| *target == index);
        let own = Vec::from_iter(own.map(|(reference, _)| reference.clone()));
        let is_one_build = self.catalog.is_index(&index)
            && !own.is_empty()
            && references.iter().any(|reference| !own.contains(reference))
            && (self.force || is_single(&own));
        if is_one_build {
            own.iter().for_each(|reference| self.untag(reference));
        }
        is_one_build
    }

    /// Returns a container of the image `id`, or of another platform that has only this name, with its image.
    fn user_of(&self, name: &str, id: &Digest) -> Option<(Digest, ImageUser)> {
        let platforms = self.catalog.platforms_of(name).into_iter();
        platforms
            .filter(|other| other == id || self.references(other).is_empty())
            .find_map(|image| Some((image, (self.users)(&image).into_iter().next()?)))
    }

    fn untag_all(&mut self, id: &Digest) {
        for reference in self.references(id) {
            self.untag(&reference);
        }
    }

    /// Returns the reason why an image cannot be deleted. If `force` is true, ignores reasons that
    /// `docker rmi --force` overrides. If `references` is true, an image that still has references
    /// counts as in use.
    fn in_use(&self, id: &Digest, force: bool, references: bool) -> Option<InUse> {
        if self.catalog.has_children(id) {
            return Some(InUse {
                hard: true,
                used: false,
                message: "image has dependent child images".to_owned(),
            });
        }

        let users = (self.users)(id);
        if let Some(user) = users.iter().find(|user| user.running) {
            let message = format!(
                "image is being used by running container {}",
                short(&user.container_id)
            );
            return Some(InUse {
                hard: true,
                used: true,
                message,
            });
        }

        if force {
            return None;
        }
        if references && !self.references(id).is_empty() {
            let message = "image is referenced in multiple repositories".to_owned();
            return Some(InUse {
                hard: false,
                used: false,
                message,
            });
        }

        users.first().map(|user| {
            let message = format!(
                "image is being used by stopped container {}",
                short(&user.container_id)
            );
            InUse {
                hard: false,
                used: true,
                message,
            }
        })
    }

    fn check(&self, id: &Digest, references: bool) -> Result<(), Failure> {
        match self.in_use(id, self.force, references) {
            Some(in_use) => Err(conflict(id, &in_use)),
            None => Ok(()),
        }
    }

    fn delete(&mut self, id: &Digest, prune: bool, quiet: bool) -> Result<(), Failure> {
        let mut id = *id;
        let mut quiet = quiet;
        loop {
            if quiet && self.catalog.variants().contains(&id) {
                return Ok(());
            }
            if let Some(in_use) = self.in_use(&id, self.force, true) {
                let dangling = self.references(&id).is_empty() && !self.catalog.has_children(&id);
                if quiet && (!dangling || in_use.used) {
                    return Ok(());
                }
                return Err(conflict(&id, &in_use));
            }
            self.untag_all(&id);
            let Some(image) = self.catalog.images.remove(&id) else {
                return Ok(());
            };
            let parent = image
                .parent
                .filter(|parent| self.catalog.images.contains_key(parent));
            self.steps.push(Step::Delete(image));
            // Unnamed parent images are deleted as well, but never by force.
            let Some(parent) = parent.filter(|_| prune) else {
                return Ok(());
            };
            id = parent;
            quiet = true;
            self.force = false;
        }
    }
}

fn conflict(id: &Digest, in_use: &InUse) -> Failure {
    let force = if in_use.hard {
        "cannot be forced"
    } else {
        "must be forced"
    };
    Failure::conflict(format!(
        "conflict: unable to delete {} ({force}) - {}",
        id.short(),
        in_use.message
    ))
}

#[cfg(test)]
mod tests {
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::oci::document::Document;

    fn id(number: u8) -> Digest {
        Digest::of(&[number])
    }

    fn catalog(references: &[(&str, u8)], parents: &[(u8, Option<u8>)]) -> Catalog {
        let mut catalog = Catalog::default();
        for (number, parent) in parents {
            let document = Document::parse(br#"{"rootfs":{"type":"layers"}}"#).unwrap();
            let entry = ImageEntry::new(id(*number), document, parent.map(id), Timestamp::ZERO);
            catalog.images.insert(id(*number), Arc::new(entry));
        }
        for (reference, number) in references {
            catalog
                .references
                .insert(Reference::parse(reference).unwrap(), id(*number));
        }
        catalog
    }

    fn run(
        catalog: &Catalog,
        name: &str,
        force: bool,
        users: &[(u8, bool)],
    ) -> Result<Vec<String>, String> {
        let users = |image: &Digest| {
            let user = |running: bool| ImageUser {
                container_id: "c".repeat(64),
                running,
            };
            users
                .iter()
                .filter(|(number, _)| id(*number) == *image)
                .map(|(_, running)| user(*running))
                .collect()
        };
        let mut catalog = catalog.clone();
        let options = ImageRemoveOptions {
            force,
            no_prune: false,
        };
        let steps =
            remove(&mut catalog, name, options, &users).map_err(|failure| failure.message)?;
        for step in &steps {
            if let Step::Delete(image) = step {
                assert!(!catalog.images.contains_key(&image.id()));
            }
        }
        let show = |step: &Step| match step {
            Step::Untag(_, name) => format!("untag {name}"),
            Step::Delete(image) => {
                format!(
                    "delete {}",
                    (0..9).find(|number| id(*number) == image.id()).unwrap()
                )
            }
        };
        Ok(steps.iter().map(show).collect())
    }

    #[test]
    fn the_last_name_takes_the_image_along() {
        let one = catalog(&[("app:v1", 1)], &[(1, None)]);
        assert_eq!(
            run(&one, "app:v1", false, &[]).unwrap(),
            ["untag app:v1", "delete 1"]
        );
        let two = catalog(&[("app:v1", 1), ("app:v2", 1)], &[(1, None)]);
        assert_eq!(run(&two, "app:v1", false, &[]).unwrap(), ["untag app:v1"]);
        assert_eq!(
            run(&one, "app", false, &[]).unwrap_err(),
            "No such image: app:latest"
        );
    }

    #[test]
    fn an_id_stands_for_one_tag_only() {
        let hex = id(1).hex();
        let one = catalog(&[("app:v1", 1)], &[(1, None)]);
        assert_eq!(
            run(&one, &hex[..12], false, &[]).unwrap(),
            ["untag app:v1", "delete 1"]
        );
        let two = catalog(&[("app:v1", 1), ("other:v1", 1)], &[(1, None)]);
        let message = format!(
            "conflict: unable to delete {} (must be forced) - \
             image is referenced in multiple repositories",
            &hex[..12]
        );
        assert_eq!(run(&two, &hex, false, &[]).unwrap_err(), message);
        assert_eq!(
            run(&two, &hex, true, &[]).unwrap(),
            ["untag app:v1", "untag other:v1", "delete 1"]
        );
    }

    #[test]
    fn digests_go_with_the_last_tag_of_their_repository() {
        let digest = format!("app@{}", id(7));
        let catalog = catalog(&[("app:v1", 1), (&digest, 1)], &[(1, None)]);
        let expected = [
            "untag app:v1".to_owned(),
            format!("untag {digest}"),
            "delete 1".to_owned(),
        ];
        assert_eq!(run(&catalog, "app:v1", false, &[]).unwrap(), expected);
    }

    #[test]
    fn containers_keep_their_image() {
        let one = catalog(&[("app:v1", 1)], &[(1, None)]);
        let short = id(1).short();
        assert_eq!(
            run(&one, "app:v1", false, &[(1, true)]).unwrap_err(),
            format!(
                "conflict: unable to remove repository reference \"app:v1\" (must force) - \
                 container cccccccccccc is using its referenced image {short}"
            )
        );
        assert_eq!(
            run(&one, "app:v1", true, &[(1, false)]).unwrap(),
            ["untag app:v1", "delete 1"]
        );
        // As in dockerd: forced removal of a running container's image removes only the name.
        assert_eq!(
            run(&one, "app:v1", true, &[(1, true)]).unwrap(),
            ["untag app:v1"]
        );
        assert_eq!(
            run(&one, &id(1).hex(), true, &[(1, true)]).unwrap_err(),
            format!(
                "conflict: unable to delete {short} (cannot be forced) - \
                 image is being used by running container cccccccccccc"
            )
        );
        assert_eq!(
            run(&one, &id(1).hex(), false, &[(1, false)]).unwrap_err(),
            format!(
                "conflict: unable to delete {short} (must be forced) - \
                 image is being used by stopped container cccccccccccc"
            )
        );
    }

    #[test]
    fn parents_without_name_go_with_their_last_child() {
        let family = catalog(&[("app:v1", 3)], &[(1, None), (2, Some(1)), (3, Some(2))]);
        assert_eq!(
            run(&family, "app:v1", false, &[]).unwrap(),
            ["untag app:v1", "delete 3", "delete 2", "delete 1"]
        );
        let named = catalog(
            &[("app:v1", 3), ("base:v1", 2)],
            &[(1, None), (2, Some(1)), (3, Some(2))],
        );
        assert_eq!(
            run(&named, "app:v1", false, &[]).unwrap(),
            ["untag app:v1", "delete 3"]
        );
        let error = run(&family, &id(1).hex(), true, &[]).unwrap_err();
        assert!(
            error.ends_with("(cannot be forced) - image has dependent child images"),
            "{error}"
        );
    }
}
