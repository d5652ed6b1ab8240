//! Finds the files, the variables and the name of a project.

use std::path::{Path, PathBuf};

use super::Loader;
use crate::diagnostic::{Diagnostic, Result};
use crate::model::Pairs;
use crate::node::Node;
use crate::{Project, Skip, interpolate, paths};

/// The names of files in the order of preference.
const MAIN_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// The name is repeated in the name of each object, which must fit the name of a file.
const MAX_NAME_BYTES: usize = 255;

impl Loader<'_> {
    /// Returns a project without services and objects, and the documents of its files.
    pub(super) fn discover(&mut self) -> Result<(Project, Vec<Node>)> {
        let mut project = Project {
            files: self
                .options
                .files
                .iter()
                .map(|file| self.absolute(file))
                .collect(),
            environment: self.options.environment.clone(),
            ..Project::default()
        };
        project.directory = self.directory_of(&project.files);
        self.read_project_variables(&mut project)?;

        // The first `.env` may name the files, whose folder may have a second `.env`.
        if project.files.is_empty() {
            project.files = self.default_files(&project)?;
            project.directory = self.directory_of(&project.files);
            self.read_project_variables(&mut project)?;
        }
        self.directory.clone_from(&project.directory);

        let documents = self.parse(&project.files, None)?;
        if documents.iter().all(Node::is_empty) {
            return Err(Diagnostic::new(format!(
                "{} is empty",
                project.files[0].display()
            )));
        }
        let given = self.given_name(&project, &documents)?;
        project.has_given_name = given.is_some();
        project.name = given.map_or_else(|| name_of_folder(&project.directory), Ok)?;
        project
            .environment
            .insert(NAME_VARIABLE.to_owned(), project.name.clone());
        Ok((project, documents))
    }

    fn absolute(&self, path: &Path) -> PathBuf {
        if path == Path::new("-") {
            return path.to_owned();
        }
        paths::join(&self.options.working_directory, path)
    }

    fn directory_of(&self, files: &[PathBuf]) -> PathBuf {
        let first = files.iter().find(|file| *file != Path::new("-"));
        match (&self.options.project_directory, first) {
            (Some(directory), _) => paths::join(&self.options.working_directory, directory),
            (None, Some(file)) => paths::parent(file).to_owned(),
            (None, None) => self.options.working_directory.clone(),
        }
    }

    /// Adds the variables of the files that the project has not read yet.
    fn read_project_variables(&mut self, project: &mut Project) -> Result<()> {
        let caller = &self.options.environment;
        let mut files = self.options.env_files.clone();
        if files.is_empty() {
            files.extend(listed(caller, "COMPOSE_ENV_FILES", ",").map(PathBuf::from));
        }
        let is_disabled = caller
            .get("COMPOSE_DISABLE_ENV_FILE")
            .is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
        if files.is_empty() && !is_disabled && !self.options.skips(Skip::DotenvRules) {
            files.extend(self.first_of(&project.directory, &[".env"])?);
        }

        let mut files: Vec<PathBuf> = files.iter().map(|file| self.absolute(file)).collect();
        files.retain(|file| !project.env_files.contains(file));
        self.add_variables(&files, &mut project.environment, None)?;
        project.env_files.extend(files);
        Ok(())
    }

    fn default_files(&mut self, project: &Project) -> Result<Vec<PathBuf>> {
        let separator = project.environment.get("COMPOSE_PATH_SEPARATOR");
        let separator = separator
            .filter(|text| !text.is_empty())
            .map_or(":", String::as_str);
        let named = listed(&project.environment, "COMPOSE_FILE", separator);
        let named: Vec<PathBuf> = named.map(|file| self.absolute(Path::new(file))).collect();
        if !named.is_empty() {
            return Ok(named);
        }

        for folder in project.directory.ancestors() {
            if let Some(main) = self.first_of(folder, &MAIN_FILES)? {
                let mut files = vec![main];
                files.extend(self.first_of(folder, &OVERRIDE_FILES)?);
                return Ok(files);
            }
        }
        Err(Diagnostic::no_file(&project.directory))
    }

    /// Returns the first of the files that exists, and warns about the others that exist.
    pub(super) fn first_of(&mut self, folder: &Path, names: &[&str]) -> Result<Option<PathBuf>> {
        let mut first = None;
        for name in names {
            let path = folder.join(name);
            if self.read_optional(&path, None)?.is_none() {
                continue;
            }
            let used = first.get_or_insert(name);
            if *used != name {
                let message = format!("{} is not read, because {used} exists", path.display());
                self.report.warnings.insert(Diagnostic::new(message));
            }
        }
        Ok(first.map(|name| folder.join(name)))
    }

    fn given_name(&mut self, project: &Project, documents: &[Node]) -> Result<Option<String>> {
        let given = [
            self.options.name.as_ref(),
            project.environment.get(NAME_VARIABLE),
        ];
        if let Some(name) = given.into_iter().flatten().find(|name| !name.is_empty()) {
            // The managers check the name of a stack.
            if !self.options.is_stack && normalized(name) != *name {
                return Err(Diagnostic::new(format!(
                    "invalid project name {name:?}: use lower-case letters, digits, \"-\" and \
                     \"_\", and begin with a letter or digit"
                )));
            }
            return Ok(Some(name.clone()));
        }

        let mut name = String::new();
        if let Some(node) = documents
            .iter()
            .rev()
            .find_map(|document| document.get("name"))
        {
            let lookup = |name: &str| project.environment.get(name).cloned();
            let template = node.scalar().unwrap_or_default();
            let at = node.position.as_ref();
            name = normalized(&interpolate::text(
                &template,
                at,
                &lookup,
                &mut self.report,
            )?);
        }
        Ok(Some(name).filter(|name| !name.is_empty()))
    }
}

fn name_of_folder(folder: &Path) -> Result<String> {
    let name = normalized(&folder.file_name().unwrap_or_default().to_string_lossy());
    if name.is_empty() {
        return Err(Diagnostic::new(format!(
            "the folder {} gives no name for the project; set the key \"name\" or use -p",
            folder.display()
        )));
    }
    Ok(name)
}

/// Returns the items of a variable that holds a list.
pub(super) fn listed<'a>(
    environment: &'a Pairs,
    name: &str,
    separator: &'a str,
) -> impl Iterator<Item = &'a str> {
    let text = environment.get(name).map_or("", String::as_str);
    text.split(separator)
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Drops the characters that the name of a project cannot have.
fn normalized(name: &str) -> String {
    let mut name = name.to_ascii_lowercase();
    name.retain(|character| character.is_ascii_alphanumeric() || "-_".contains(character));
    name.truncate(MAX_NAME_BYTES);
    name.trim_start_matches(['-', '_']).to_owned()
}
