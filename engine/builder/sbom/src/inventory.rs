//! [`Inventory`], the software in all layers of an image.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::read::{FileInventory, System};
use crate::{Findings, Installed, Kind, Package, Software};

const TRUNCATED: &str = "*: further files are beyond the limits for packages or unpacked bytes";

#[derive(Debug, Default)]
pub struct Inventory(Findings);

impl From<Findings> for Inventory {
    fn from(only_layer: Findings) -> Self {
        Self(only_layer)
    }
}

impl Inventory {
    /// Adds the files of a layer that no other layer deletes or replaces. `is_visible` gets the paths in their order.
    ///
    /// # Errors
    /// Returns the first error of `is_visible`.
    pub fn add(
        &mut self,
        layer: Findings,
        mut is_visible: impl FnMut(&str) -> io::Result<bool>,
    ) -> io::Result<()> {
        self.0.is_truncated |= layer.is_truncated;
        for (path, found) in layer.files {
            if is_visible(&path)? {
                self.0.insert(path, found);
            }
        }
        Ok(())
    }

    /// Returns all packages, each once.
    pub fn packages(&self) -> Vec<Package> {
        self.packages_in(|_| true)
    }

    pub fn software(&self) -> Software {
        let maintained: BTreeSet<&String> = self
            .files()
            .flat_map(|file| &file.packages)
            .filter(|package| package.is_from_distribution())
            .map(|package| &package.name)
            .collect();
        let counts = |file: &FileInventory| {
            file.owner
                .as_ref()
                .is_none_or(|owner| !maintained.contains(owner))
        };

        let mut packages: Vec<_> = self
            .packages_in(counts)
            .into_iter()
            .map(Installed::from)
            .collect();
        // A library can be installed for several architectures.
        packages.dedup();

        let files = || self.files().filter(|file| counts(file));
        let unsupported: BTreeSet<_> = files()
            .filter_map(|file| file.unsupported.clone())
            .collect();
        let mut unreadable: Vec<_> = files().flat_map(|file| file.unreadable.clone()).collect();
        unreadable.extend(self.0.is_truncated.then(|| TRUNCATED.to_owned()));

        let system = self.system();
        Software {
            system: system.id,
            release: system.version,
            packages,
            unsupported: unsupported.into_iter().collect(),
            unreadable,
        }
    }

    pub(crate) fn system(&self) -> System {
        let described = |path| self.0.files.get(path)?.system.clone();
        described("etc/os-release")
            .or_else(|| described("usr/lib/os-release"))
            .unwrap_or_default()
    }

    fn files(&self) -> impl Iterator<Item = &FileInventory> {
        self.0.files.values()
    }

    fn packages_in(&self, counts: impl Fn(&FileInventory) -> bool) -> Vec<Package> {
        let licences: BTreeMap<_, _> = self
            .files()
            .filter_map(|file| file.licence.clone())
            .collect();
        let files = self
            .0
            .files
            .iter()
            .filter(|(path, file)| counts(file) && !self.is_superseded(path));

        let mut known: BTreeMap<String, Package> = BTreeMap::new();
        for mut package in files.flat_map(|(_, file)| &file.packages).cloned() {
            if package.kind == Kind::Debian {
                package.licence = licences.get(&package.name).cloned();
            }
            match known.get_mut(&package.identity()) {
                // Lock files often lack the licence that the installed package names.
                Some(first) => first.complete(package),
                None => {
                    known.insert(package.identity(), package);
                }
            }
        }
        known.into_values().collect()
    }

    /// Returns whether the file is a `go.sum` beside a `go.mod` that lists all modules.
    fn is_superseded(&self, path: &str) -> bool {
        path.strip_suffix("go.sum")
            .and_then(|folder| self.0.files.get(&format!("{folder}go.mod")))
            .is_some_and(|module| module.is_complete_go)
    }
}
