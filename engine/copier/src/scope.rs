//! The part of a tree that a pass visits.

use std::collections::{BTreeMap, BTreeSet};

use crate::tree::split;

/// Has the names to visit in some folders. Each other folder that a pass reaches is visited as a whole, so the default
/// is the whole tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope(BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>);

impl Scope {
    /// Returns the scope of the root and one name in it.
    pub fn of_name(name: &[u8]) -> Self {
        Self::of([(name.to_vec(), true)])
    }

    /// Returns the scope of these paths and the folders above them. Each path says whether its contents count, too.
    pub(crate) fn of(paths: impl IntoIterator<Item = (Vec<u8>, bool)>) -> Self {
        let mut folders = BTreeMap::from([(Vec::new(), BTreeSet::new())]);
        let mut whole = Vec::new();
        for (path, is_whole) in paths {
            let mut rest = &path[..];
            while !rest.is_empty() {
                let (parent, name) = split(rest);
                folders
                    .entry(parent.to_vec())
                    .or_default()
                    .insert(name.to_vec());
                rest = parent;
            }
            match is_whole {
                true => whole.push(path),
                false => drop(folders.entry(path).or_default()),
            }
        }

        for mut path in whole {
            folders.remove(&path);
            // The paths below a folder are neighbours in the map.
            let end = [&path[..], b"0"].concat();
            path.push(b'/');
            folders.extract_if(path..end, |_, _| true).for_each(drop);
        }
        Self(folders)
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `None` if all names in the folder count.
    pub(crate) fn names_in(&self, folder: &[u8]) -> Option<&BTreeSet<Vec<u8>>> {
        self.0.get(folder)
    }
}
