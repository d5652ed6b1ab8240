//! Statements about a result, as files beside it (`type=local` and `type=tar`).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_buildkit::pb::{self, file_action::Action};
use shoal_engine_sys::fs::{Directory, FileKind};
use shoal_image::digest::Hasher;
use shoal_image::{Digest, Statement};
use shoal_proto::error::Failure;

use super::{BuildResult, ExportRequest, Target};
use crate::operation::file::FileOperation;
use crate::operation::{Operation, StepContext};
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// Returns the files of a target with its statements. `suffix` is in the names of their files: the platform, if
/// all platforms share a folder.
pub(super) async fn add(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &ExportRequest,
    target: &Target,
    suffix: &str,
) -> Result<Tree, BuildError> {
    let statements = target.statements.iter();
    let statements: Vec<_> = statements
        .filter(|statement| !statement.is_inline_only)
        .cloned()
        .collect();
    if statements.is_empty() {
        return Ok(target.tree.clone());
    }
    let images = services.images.clone();
    let tree = target.tree.clone();
    let subjects = blocking(move || Ok(digests(tree.open(&images)?.directory())?)).await?;

    let prefix = request.attributes.get("attestation-prefix");
    let prefix = prefix.map_or("", String::as_str);
    let mut files = BTreeMap::new();
    for statement in statements {
        let name = match statement.file_name.rsplit_once('.') {
            Some((name, ending)) => format!("{prefix}{name}{suffix}.{ending}"),
            None => format!("{prefix}{}{suffix}", statement.file_name),
        };
        let content = Statement::new(&statement.attestation, subjects.clone());
        let content = serde_json::to_vec_pretty(&content);
        let content = content.map_err(|error| Failure::internal(&error))?;
        if files.insert(name.clone(), content).is_some() {
            return Err(BuildError::invalid(format!(
                "two attestations have the file name {name}"
            )));
        }
    }
    write(services, job, target.tree.clone(), files).await
}

/// Writes files into the root directory of a tree.
async fn write(
    services: &Arc<Services>,
    job: &Arc<Job>,
    tree: Tree,
    files: BTreeMap<String, Vec<u8>>,
) -> Result<Tree, BuildError> {
    let last = files.len().saturating_sub(1);
    let number = |value: usize| i64::try_from(value).unwrap_or(i64::MAX);
    let actions = files.into_iter().enumerate().map(|(index, (name, data))| {
        let file = pb::FileActionMkFile {
            path: format!("/{name}"),
            mode: 0o600,
            data: data.into(),
            owner: None,
            timestamp: -1,
        };
        pb::FileAction {
            // Each action continues with the result of the one before, whose number follows that of the tree.
            input: number(index),
            secondary_input: -1,
            output: if index == last { 0 } else { -1 },
            action: Some(Action::Mkfile(file)),
        }
    });
    let actions = actions.collect();
    let operation = FileOperation::new(pb::FileOp { actions }, 1)?;
    let context = StepContext {
        services: Arc::clone(services),
        job: Arc::clone(job),
        vertex: Digest::of(b"files of attestations"),
        cancel: job.cancel.clone(),
        resources: None,
    };
    let made = operation.run(&context, vec![tree]).await?;
    Ok(made.into_iter().next().unwrap_or_else(Tree::empty))
}

/// Returns the digest of each regular file.
fn digests(root: &Directory) -> io::Result<Vec<(String, Digest)>> {
    let mut digests = Vec::new();
    for (path, kind) in files(root)? {
        if kind != FileKind::File {
            continue;
        }
        let mut file = root.open_file(&path)?;
        let mut hasher = Hasher::new();
        let mut buffer = vec![0; 256 << 10];
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                length => hasher.update(&buffer[..length]),
            }
        }
        digests.push((path.to_string_lossy().into_owned(), hasher.finish()));
    }
    Ok(digests)
}

/// Returns everything except for folders, in the order of the paths.
fn files(root: &Directory) -> io::Result<BTreeMap<PathBuf, FileKind>> {
    let mut found = BTreeMap::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let directory = match folder.as_os_str().is_empty() {
            true => root.try_clone()?,
            false => root.open_dir(&folder)?,
        };
        for entry in directory.entries()? {
            let path = folder.join(&entry.name);
            match directory.stat(&entry.name)? {
                Some(metadata) if metadata.is_dir() => folders.push(path),
                Some(metadata) => {
                    found.insert(path, metadata.kind);
                }
                None => {}
            }
        }
    }
    Ok(found)
}

/// Checks that no two platforms have a file with the same path.
///
/// # Errors
/// Names the first such file.
pub(super) async fn check_apart(
    services: &Arc<Services>,
    result: &BuildResult,
) -> Result<(), BuildError> {
    let targets = result.targets.iter();
    let trees: Vec<_> = targets
        .map(|target| (target.id.clone(), target.tree.clone()))
        .collect();
    let images = services.images.clone();
    blocking(move || {
        let mut known = BTreeSet::new();
        for (platform, tree) in trees {
            let own = files(tree.open(&images)?.directory())?;
            let mut own = own.into_keys();
            if let Some(path) = own.find(|path| !known.insert(path.clone())) {
                return Err(twice(&path, &platform));
            }
        }
        Ok(())
    })
    .await
}

fn twice(path: &Path, platform: &str) -> BuildError {
    BuildError::invalid(format!(
        "cannot write /{} of {platform}: another platform has a file there; leave out platform-split=false",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_have_digests() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        std::fs::write(root.path().join("a/b/c"), "text").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", root.path().join("a/link")).unwrap();
        let digests = digests(&Directory::open(root.path()).unwrap()).unwrap();
        assert_eq!(digests, [("a/b/c".to_owned(), Digest::of(b"text"))]);
    }
}
