//! `include`: other projects, each read with its own folder and variables.

use std::path::PathBuf;

use super::{Loader, Scope};
use crate::budget::check_depth;
use crate::diagnostic::Result;
use crate::model::{Include, Pairs};
use crate::node::Node;
use crate::paths;
use crate::shape::Typed;

impl Loader<'_> {
    /// Replaces the key `include` by the services and objects of the included projects.
    pub(super) fn include(&mut self, document: &mut Node, scope: Scope<'_>) -> Result<()> {
        let Some(includes) = document.remove("include") else {
            return Ok(());
        };

        let file = includes
            .position
            .as_ref()
            .map(|position| position.file.to_path_buf());
        self.including.push(file.unwrap_or_default());
        for item in includes.items() {
            import(document, self.included(item, scope)?)?;
        }
        self.including.pop();
        Ok(())
    }

    fn included(&mut self, item: &Node, outer: Scope<'_>) -> Result<Node> {
        let at = item.position.as_ref();
        let include = Include::read(item);
        let absolute = |path: &PathBuf| paths::join(outer.directory, path);
        let files: Vec<PathBuf> = include.path.iter().map(absolute).collect();
        let Some(first) = files.first() else {
            return Err(item.error("include: the path is only known after interpolation"));
        };
        self.refuse_circle(item, &files)?;

        let directory = include.project_directory.as_ref().map(absolute);
        let directory = directory.unwrap_or_else(|| paths::parent(first).to_owned());
        let mut env_files: Vec<PathBuf> = include.env_file.iter().map(absolute).collect();
        if env_files.is_empty() {
            env_files.extend(self.first_of(&directory, &[".env"])?);
        }
        let mut environment = outer.environment.clone();
        let copied = environment
            .iter()
            .map(|(name, value)| name.len() + value.len());
        self.report.budget.spend(1, copied.sum(), at)?;
        self.add_variables(&env_files, &mut environment, at)?;

        let scope = Scope {
            directory: &directory,
            environment: &environment,
        };
        let documents = self.parse(&files, at)?;
        let mut tree = self.merged(documents, scope)?;
        self.keep_content_variables(&mut tree, &environment)?;
        Ok(tree)
    }

    fn refuse_circle(&self, item: &Node, files: &[PathBuf]) -> Result<()> {
        // A circle through a symbolic link has ever longer paths, and only the depth ends it.
        check_depth(self.including.len(), "includes", item.position.as_ref())?;
        let Some(start) = self.including.iter().position(|file| files.contains(file)) else {
            return Ok(());
        };

        let circle = self.including[start..]
            .iter()
            .chain([&self.including[start]]);
        let circle: Vec<String> = circle.map(|file| file.display().to_string()).collect();
        Err(item.error(format!(
            "the files include each other: {}",
            circle.join(" -> ")
        )))
    }

    /// Keeps the variables that secrets and configs name, which the outer project may not have.
    fn keep_content_variables(&mut self, tree: &mut Node, environment: &Pairs) -> Result<()> {
        for path in ["secrets.*.environment", "configs.*.environment"] {
            for node in tree.select(path) {
                let name = String::read(node);
                let Some(value) = environment.get(&name) else {
                    continue;
                };
                let other = self.included_variables.insert(name.clone(), value.clone());
                if other.is_some_and(|other| other != *value) {
                    let message = format!("{name} has another value in another included project");
                    return Err(node.error(message));
                }
            }
        }
        Ok(())
    }
}

/// Moves services and objects into `document`. Two projects may include the same third one, so
/// equal definitions are no conflict.
fn import(document: &mut Node, mut included: Node) -> Result<()> {
    for section in [
        "services", "networks", "volumes", "secrets", "configs", "models",
    ] {
        for (name, node) in included.remove(section).unwrap_or_default().into_entries() {
            if let Some(other) = document
                .find(&[section, &name])
                .filter(|other| **other != node)
            {
                let place = node.position.map(|at| at.to_string()).unwrap_or_default();
                return Err(other.error(format!(
                    "{section}.{name} is also defined at {place}; change it in an override file"
                )));
            }
            document.set(&[section, &name], node);
        }
    }
    Ok(())
}
