//! [`Selection`], the vulnerabilities and packages that a request asks for.

use std::collections::BTreeSet;

use shoal_api_types::{FoundPackage, ScannedImage};
use shoal_engine::sbom::{Installed, Software};

pub struct Selection {
    ids: Vec<String>,
    /// Parts of names.
    packages: Vec<String>,
}

impl Selection {
    pub fn new(ids: Vec<String>, packages: &[String]) -> Self {
        let packages = packages.iter().map(|part| folded(part.trim())).collect();
        Self { ids, packages }
    }

    /// Adds the selected packages, and removes the other vulnerabilities. Gaps stay.
    pub(super) fn apply(&self, software: &Software, image: &mut ScannedImage) {
        let vulnerabilities = &mut image.report.vulnerabilities;
        if !self.ids.is_empty() {
            vulnerabilities.retain(|found| self.ids.iter().any(|id| found.has_id(id.trim())));
        }
        if self.packages.is_empty() {
            return;
        }

        let mut selected = BTreeSet::new();
        for package in software.packages.iter().filter(|package| self.has(package)) {
            selected.insert(&package.name);
            image.packages.push(FoundPackage {
                name: package.name.clone(),
                version: package.version.clone(),
                path: package.path.clone(),
            });
        }
        vulnerabilities.retain(|found| selected.contains(&found.package));
    }

    fn has(&self, package: &Installed) -> bool {
        let source = package.source.iter().map(|source| &source.name);
        let mut names = source.chain([&package.name]).map(|name| folded(name));
        names.any(|name| self.packages.iter().any(|part| name.contains(part)))
    }
}

/// Python treats `Flask_Login` and `flask-login` as one name.
fn folded(name: &str) -> String {
    name.to_lowercase().replace(['_', '.'], "-")
}
