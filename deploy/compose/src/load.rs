//! The steps from files to a project.
//!
//! 1. `discover` finds the files, the variables and the project's name.
//! 2. Each file is parsed, interpolated and made canonical. Then its `include` and `extends` are
//!    resolved, and it is merged into the files before it.
//! 3. `defaults` adds the values that the files imply.
//! 4. Profiles select the services, whose files of variables `environment` reads.
//! 5. `consistency` checks the typed project.

mod consistency;
mod defaults;
mod discover;
mod environment;
mod extends;
mod include;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::canonical::Canonical;
use crate::diagnostic::{Diagnostic, Position, Result};
use crate::interpolate::{self, Lookup};
use crate::model::{Document, Pairs};
use crate::node::{Node, Value};
use crate::paths::Folders;
use crate::report::Report;
use crate::shape::Typed;
use crate::{Files, Options, Project, Skip, merge, text, yaml};

/// Loads a project, or returns the first error.
pub fn load(options: &Options, files: &dyn Files) -> Result<Project> {
    let mut loader = Loader {
        options,
        files,
        report: Report::default(),
        directory: PathBuf::new(),
        including: Vec::new(),
        included_variables: Pairs::new(),
    };
    let (mut project, documents) = loader.discover()?;
    let scope = Scope {
        directory: &project.directory,
        environment: &project.environment,
    };

    let mut tree = loader.merged(documents, scope)?;
    tree.set(&["name"], Value::Text(project.name.clone()).into());
    if !options.skips(Skip::Normalization) {
        defaults::normalize(&mut tree, &project.name);
    }
    let enabled = enabled_services(&tree, options, &project.environment);
    loader.read_service_files(&mut tree, &enabled, scope)?;

    let document = Document::read(&tree);
    let services = document.services.into_iter();
    (project.services, project.disabled) = services.partition(|(name, _)| enabled.contains(name));
    project.networks = document.networks;
    project.volumes = document.volumes;
    project.secrets = document.secrets;
    project.configs = document.configs;
    project.tree = tree;
    project.is_interpolated = !options.skips(Skip::Interpolation);
    project.environment.extend(loader.included_variables);
    project.variables = loader.report.variables;
    project.warnings.extend(loader.report.warnings);

    for name in &options.services {
        project.service(name)?;
    }
    if project.is_interpolated && !options.skips(Skip::Consistency) {
        let warnings = consistency::check(&project, options.is_stack)?;
        project.warnings.extend(warnings);
    }
    project.forget_disabled_dependencies();
    project.secret_files = (project.secrets.iter())
        .filter_map(|(key, secret)| Some((key.clone(), secret.file.clone()?)))
        .collect();
    if project.is_interpolated && !options.skips(Skip::Pruning) {
        project.prune();
    }
    Ok(project)
}

/// Returns the services that have no profile or an active one.
fn enabled_services(tree: &Node, options: &Options, environment: &Pairs) -> BTreeSet<String> {
    let profiles_of = |service: &str| {
        let profiles = tree.find(&["services", service, "profiles"]);
        profiles.map(Vec::<String>::read).unwrap_or_default()
    };

    let mut active = options.profiles.clone();
    if active.is_empty() {
        active.extend(discover::listed(environment, "COMPOSE_PROFILES", ",").map(str::to_owned));
    }
    let enables_all = active.iter().any(|profile| profile == "*");
    active.extend(options.services.iter().flat_map(|name| profiles_of(name)));

    let mut enabled = BTreeSet::new();
    for (name, _) in tree.get("services").into_iter().flat_map(Node::entries) {
        let profiles = profiles_of(name);
        if enables_all || profiles.is_empty() || profiles.iter().any(|one| active.contains(one)) {
            enabled.insert(name.clone());
        }
    }
    enabled
}

/// The folder and the variables with which a file is read. An included project has its own.
#[derive(Clone, Copy)]
struct Scope<'a> {
    directory: &'a Path,
    environment: &'a Pairs,
}

struct Loader<'a> {
    options: &'a Options,
    files: &'a dyn Files,
    report: Report,
    /// The folder of the outermost project.
    directory: PathBuf,
    /// The files whose `include` is being resolved, the outermost first.
    including: Vec<PathBuf>,
    /// The variables of included projects that give the content of secrets and configs.
    included_variables: Pairs,
}

impl Loader<'_> {
    /// Returns the content of a file that is named at `at`, or `None` if there is no such file.
    fn read_optional(&mut self, path: &Path, at: Option<&Position>) -> Result<Option<Vec<u8>>> {
        use io::ErrorKind::{IsADirectory, NotADirectory, NotFound};

        let bytes = match self.files.read(path) {
            Ok(bytes) => bytes,
            // A folder named `.env` is often a virtual environment of Python.
            Err(error) if matches!(error.kind(), NotFound | IsADirectory | NotADirectory) => {
                return Ok(None);
            }
            Err(error) => {
                return Err(Diagnostic::at(
                    at,
                    format!("cannot read {}: {error}", path.display()),
                ));
            }
        };
        self.report.budget.spend(1, bytes.len(), at)?;
        Ok(Some(bytes))
    }

    fn read(&mut self, path: &Path, at: Option<&Position>) -> Result<Vec<u8>> {
        let missing =
            || Diagnostic::at(at, format!("cannot read {}: no such file", path.display()));
        self.read_optional(path, at)?.ok_or_else(missing)
    }

    /// Returns the YAML documents of the files. Each document counts as a file of its own.
    fn parse(&mut self, paths: &[PathBuf], at: Option<&Position>) -> Result<Vec<Node>> {
        let mut documents = Vec::new();
        for path in paths {
            let file: Arc<Path> = path.as_path().into();
            let text = text::of(
                &file,
                shoal_proto::syntax::text::decode_exact(&self.read(path, at)?),
            )?;
            documents.extend(yaml::parse(&file, &text, &mut self.report)?);
        }
        Ok(documents)
    }

    fn folders<'s>(&self, scope: Scope<'s>) -> Folders<'s> {
        // A relative path of another folder would change its meaning in the output.
        let keeps_relative =
            self.options.skips(Skip::PathResolution) && scope.directory == self.directory;
        Folders {
            base: (!keeps_relative).then_some(scope.directory),
            home: scope.environment.get("HOME").map(String::as_str),
        }
    }

    /// Interpolates a document and makes it canonical.
    fn prepare(&mut self, document: &mut Node, scope: Scope<'_>) -> Result<()> {
        let has_variables = self.options.skips(Skip::Interpolation);
        let lookup: Lookup<'_> = &|name| scope.environment.get(name).cloned();
        let lookup = (!has_variables).then_some(lookup);
        interpolate::tree(document, &mut String::new(), lookup, &mut self.report)?;

        let mut canonical = Canonical {
            folders: self.folders(scope),
            has_variables,
            report: &mut self.report,
            path: Vec::new(),
        };
        canonical.document(document)
    }

    /// Merges the documents of one project, which may be an included one.
    fn merged(&mut self, documents: Vec<Node>, scope: Scope<'_>) -> Result<Node> {
        let mut tree = Node::from(Value::EMPTY_MAP);
        for mut document in documents {
            self.prepare(&mut document, scope)?;
            if let Some(version) = document.remove("version") {
                self.report
                    .warnings
                    .insert(version.error("version is obsolete and has no effect"));
            }
            self.include(&mut document, scope)?;
            self.extend(&mut document, scope)?;
            merge::merge(&mut tree, document, Some(&Document::SHAPE));
            merge::settle(&mut tree);
        }

        let context = self.folders(scope).resolve(".").map_err(Diagnostic::new)?;
        defaults::complete(&mut tree, &context);
        if !self.options.skips(Skip::Interpolation) {
            self.inherit_variables(&mut tree, scope)?;
        }
        Ok(tree)
    }
}
