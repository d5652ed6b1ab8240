//! The secrets and configs of a stack, and the references of its services to them.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_api_types::{ConfigReference, Driver, FileTarget, PayloadSpec, SecretReference};

use super::Converter;
use crate::diagnostic::Result;
use crate::model::{FileObject, FileReference};
use crate::{Files, Project};

type Objects = BTreeMap<String, FileObject>;

/// Returns the secrets that the stack stores. Another stack may use a secret that no service names,
/// so only those of builds and of disabled services are left out.
pub(super) fn secrets(project: &Project, files: &dyn Files) -> Result<Vec<PayloadSpec>> {
    let all = project.services.values().chain(project.disabled.values());
    let of_builds = all
        .flat_map(|one| &one.build)
        .flat_map(|build| &build.secrets);
    let of_disabled = project.disabled.values().flat_map(|one| &one.secrets);
    let used = project.services.values().flat_map(|one| &one.secrets);
    let left_out = &sources(of_builds.chain(of_disabled)) - &sources(used);
    specs(project, files, "secrets", &project.secrets, &left_out)
}

/// Returns the configs that the stack stores, by the rule for [`secrets`].
pub(super) fn configs(project: &Project, files: &dyn Files) -> Result<Vec<PayloadSpec>> {
    let of_disabled = project.disabled.values().flat_map(|one| &one.configs);
    let used = project.services.values().flat_map(|one| &one.configs);
    let left_out = &sources(of_disabled) - &sources(used);
    specs(project, files, "configs", &project.configs, &left_out)
}

fn sources<'a>(references: impl Iterator<Item = &'a FileReference>) -> BTreeSet<&'a str> {
    references.map(|one| one.source.as_str()).collect()
}

fn specs(
    project: &Project,
    files: &dyn Files,
    section: &str,
    objects: &Objects,
    left_out: &BTreeSet<&str>,
) -> Result<Vec<PayloadSpec>> {
    let mut specs = Vec::new();
    for (key, object) in objects {
        if object.external || left_out.contains(key.as_str()) {
            continue;
        }
        let refusal = |message| project.diagnostic(&[section, key], message);
        let data = data(project, files, object).map_err(refusal)?;
        specs.push(PayloadSpec {
            name: object.name.clone(),
            labels: object.labels.clone(),
            data: Some(STANDARD.encode(data)),
            driver: None,
            templating: object.template_driver.clone().map(driver),
        });
    }
    Ok(specs)
}

fn driver(name: String) -> Driver {
    Driver {
        name,
        ..Driver::default()
    }
}

fn data(project: &Project, files: &dyn Files, object: &FileObject) -> Result<Vec<u8>, String> {
    if let Some(path) = &object.file {
        let content = files.read(path);
        content.map_err(|error| format!("cannot read {}: {error}", path.display()))
    } else if let Some(name) = &object.environment {
        let value = project
            .environment
            .get(name)
            .cloned()
            .map(String::into_bytes);
        value.ok_or_else(|| format!("the variable {name} is not set"))
    } else {
        Ok(super::text(&object.content).into_bytes())
    }
}

impl Converter<'_> {
    pub(super) fn secrets(&self) -> Result<Vec<SecretReference>> {
        let files = self.targets("secrets", &self.service.secrets, &self.project.secrets)?;
        let references = files
            .into_iter()
            .map(|(secret_name, file)| SecretReference {
                file: Some(file),
                secret_name,
                ..SecretReference::default()
            });
        Ok(references.collect())
    }

    pub(super) fn configs(&self) -> Result<Vec<ConfigReference>> {
        let files = self.targets("configs", &self.service.configs, &self.project.configs)?;
        let references = files
            .into_iter()
            .map(|(config_name, file)| ConfigReference {
                file: Some(file),
                config_name,
                ..ConfigReference::default()
            });
        Ok(references.collect())
    }

    /// Returns the name of each object in the cluster with its file in the container, sorted by name.
    fn targets(
        &self,
        section: &str,
        references: &[FileReference],
        objects: &Objects,
    ) -> Result<Vec<(String, FileTarget)>> {
        let mut targets = Vec::new();
        for (index, reference) in references.iter().enumerate() {
            // The reader's default is an absolute path, whereas Docker stores the bare key.
            let has_target = self.is_written(&[section, &index.to_string(), "target"]);
            let target = reference.target.as_ref().filter(|_| has_target);
            let file = FileTarget {
                name: target.unwrap_or(&reference.source).clone(),
                uid: reference.uid.as_deref().unwrap_or("0").to_owned(),
                gid: reference.gid.as_deref().unwrap_or("0").to_owned(),
                mode: reference.mode.unwrap_or(0o444),
            };
            let object = self.object(section, objects, &reference.source)?;
            targets.push((object.name.clone(), file));
        }
        targets.sort_by(|left, right| left.0.cmp(&right.0));
        Ok(targets)
    }
}
