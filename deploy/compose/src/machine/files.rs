//! Secrets and configs.
//!
//! - A `file` is a bind mount. With `uid`, `gid` or `mode`, the daemon mounts a copy in its place.
//! - The daemon mounts other secrets from memory, which keeps them out of images.
//! - Other configs are copied into the container, where programs may change them. With a read-only
//!   root, the daemon mounts them, too.

use serde_json::{Value, json};

use crate::Project;
use crate::diagnostic::{Diagnostic, Result};
use crate::model::{FileObject, FileReference};

/// A secret or config that has no file on the host.
#[derive(Clone, PartialEq, Eq)]
pub struct InlineFile {
    /// The absolute path in the container.
    pub path: String,
    pub content: String,
    /// The ids of the user and the group.
    pub owner: (u32, u32),
    pub mode: u32,
    /// Whether [`own_files`] has the file. Otherwise it is copied into the container before its first start.
    pub is_mounted: bool,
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

/// Returns the member `Files` of the request for a container.
pub fn own_files(project: &Project, service: &str) -> Result<Vec<Value>> {
    let mut files = copies(project, service)?;
    for file in inline_files(project, service)? {
        if file.is_mounted {
            let mut entry = entry(&file.path, file.owner, file.mode);
            entry["Content"] = file.content.into();
            files.push(entry);
        }
    }
    Ok(files)
}

/// Returns the entries of `Files` that give bind mounts another owner or mode.
pub(super) fn copies(project: &Project, service: &str) -> Result<Vec<Value>> {
    let mut entries = Vec::new();
    for usage in usages(project, service)? {
        let reference = usage.reference;
        let has_options =
            reference.uid.is_some() || reference.gid.is_some() || reference.mode.is_some();
        if usage.object.file.is_some()
            && has_options
            && let Some(owner) = usage.owner()
        {
            entries.push(entry(&usage.path(), owner, usage.mode()));
        }
    }
    Ok(entries)
}

fn entry(path: &str, (user, group): (u32, u32), mode: u32) -> Value {
    json!({"Path": path, "UID": user, "GID": group, "Mode": mode})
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
        if usage.owner().is_none() {
            warnings.push(
                usage.diagnostic("uid and gid must be numbers: the file is mounted as it is"),
            );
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
        let invalid = || self.diagnostic("uid and gid must be numbers");

        Ok(InlineFile {
            path: self.path(),
            content: content.clone(),
            owner: self.owner().ok_or_else(invalid)?,
            mode: self.mode(),
            is_mounted: self.section == "secrets" || self.project.service(self.service)?.read_only,
        })
    }

    /// Returns the ids of the user and the group; `None` if one of them is not a number.
    fn owner(&self) -> Option<(u32, u32)> {
        let id = |text: Option<&str>| text.unwrap_or("0").parse::<u32>().ok();
        Some((
            id(self.reference.uid.as_deref())?,
            id(self.reference.gid.as_deref())?,
        ))
    }

    fn mode(&self) -> u32 {
        self.reference.mode.unwrap_or(0o444)
    }
}
