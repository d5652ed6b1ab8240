//! Secrets and configs. A `file` is mounted, and other content is copied into the container.

use serde_json::{Value, json};

use crate::Project;
use crate::diagnostic::{Diagnostic, Result};
use crate::model::{FileObject, FileReference};

/// A file that is copied into a container before its first start.
#[derive(Clone, PartialEq, Eq)]
pub struct InlineFile {
    /// The absolute path in the container.
    pub path: String,
    pub content: String,
    /// The ids of the user and the group.
    pub owner: (u32, u32),
    pub mode: u32,
}

/// The use of a secret or a config by a service.
struct Usage<'a> {
    project: &'a Project,
    service: &'a str,
    section: &'static str,
    index: usize,
    reference: &'a FileReference,
    object: &'a FileObject,
}

/// Returns the secrets and configs of a service that have `content` or `environment`.
pub fn inline_files(project: &Project, service: &str) -> Result<Vec<InlineFile>> {
    let usages = usages(project, service)?;
    let inline = usages.iter().filter(|usage| usage.object.file.is_none());
    inline.map(Usage::inline).collect()
}

/// Returns the mounts for the secrets and configs of a service that have `file`.
pub(super) fn mounts(
    project: &Project,
    service: &str,
    warnings: &mut Vec<Diagnostic>,
) -> Result<Vec<Value>> {
    let mut mounts = Vec::new();
    for usage in usages(project, service)? {
        let Some(file) = &usage.object.file else {
            continue;
        };
        let reference = usage.reference;
        if reference.uid.is_some() || reference.gid.is_some() || reference.mode.is_some() {
            warnings.push(usage.diagnostic(
                "uid, gid and mode have no effect on one machine: the file is mounted as it is",
            ));
        }
        mounts.push(json!({
            "Type": "bind",
            "Source": file.to_string_lossy(),
            "Target": usage.path(),
            "ReadOnly": true,
        }));
    }
    Ok(mounts)
}

fn usages<'a>(project: &'a Project, service: &'a str) -> Result<Vec<Usage<'a>>> {
    let definition = project.service(service)?;
    let mut usages = Vec::new();
    for (section, references, objects) in [
        ("secrets", &definition.secrets, &project.secrets),
        ("configs", &definition.configs, &project.configs),
    ] {
        for (index, reference) in references.iter().enumerate() {
            let undefined = || project.diagnostic(&[section, &reference.source], "is not defined");
            let object = objects.get(&reference.source).ok_or_else(undefined)?;
            usages.push(Usage {
                project,
                service,
                section,
                index,
                reference,
                object,
            });
        }
    }
    Ok(usages)
}

impl Usage<'_> {
    fn diagnostic(&self, message: &str) -> Diagnostic {
        let index = self.index.to_string();
        let path = ["services", self.service, self.section, &index];
        self.project.diagnostic(&path, message)
    }

    fn path(&self) -> String {
        let reference = self.reference;
        match reference.target.as_ref().unwrap_or(&reference.source) {
            target if target.starts_with('/') => target.clone(),
            target if self.section == "secrets" => format!("/run/secrets/{target}"),
            target => format!("/{target}"),
        }
    }

    fn inline(&self) -> Result<InlineFile> {
        if self.project.service(self.service)?.read_only {
            return Err(
                self.diagnostic("cannot be copied into a read_only container: use \"file\"")
            );
        }

        let content = match &self.object.environment {
            Some(name) => {
                let unset = || self.diagnostic(&format!("the variable {name} is not set"));
                self.project.environment.get(name).ok_or_else(unset)?
            }
            None => {
                let absent = || self.diagnostic("needs file, content or environment");
                self.object.content.as_ref().ok_or_else(absent)?
            }
        };
        let user = self.id(self.reference.uid.as_deref())?;
        let group = self.id(self.reference.gid.as_deref())?;

        Ok(InlineFile {
            path: self.path(),
            content: content.clone(),
            owner: (user, group),
            mode: self.reference.mode.unwrap_or(0o444),
        })
    }

    fn id(&self, text: Option<&str>) -> Result<u32> {
        let id = text.map_or(Ok(0), str::parse);
        id.map_err(|_| self.diagnostic("uid and gid must be numbers"))
    }
}
