//! Commits of git repositories.
//!
//! Begin with [`GitSource`]. [`address`] reads the URLs of repositories, and [`program`] runs `git`.
//!
//! ## Design notes
//! - The `git` program of the host does the work, because only it speaks all protocols. It runs without
//!   configuration and hooks, and knows only the network protocols. A repository can therefore contain
//!   nothing that runs here.
//! - The files get the time of the commit, so that equal commits are equal layers.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use futures::future::BoxFuture;
use shoal_buildkit::pb;
use shoal_engine_sys::fs::{self, Directory};
use shoal_image::Workspace;
use shoal_kit::blocking;
use shoal_proto::error::{ErrorKind, Failure};

use crate::cache::Description;
use crate::operation::{Fetch, Resolved, Source, StepContext};
use crate::{BuildError, Tree};

pub mod address;
mod program;
#[cfg(test)]
mod tests;

use address::{Address, is_commit};
pub(crate) use program::clean;
use program::{Access, Git};

/// Directory or file that `git` needs in each checkout.
const GIT: &str = ".git";

/// `git://HOST/PATH#REFERENCE:FOLDER`.
#[derive(Debug, Clone)]
pub(crate) struct GitSource {
    address: Address,
    /// Whether the result contains `.git`.
    keeps_git: bool,
    skips_submodules: bool,
    /// Beginning of the commit's digest that the client expects; empty for any commit.
    checksum: String,
    access: Access,
}

impl GitSource {
    pub(crate) fn new(source: &pb::SourceOp) -> Result<Self, BuildError> {
        let attribute = |name: &str| source.attrs.get(name).cloned().unwrap_or_default();
        let is_set = |name: &str| attribute(name) == "true";
        let address = Address::of_source(&source.identifier, &attribute("git.fullurl"))?;
        Ok(Self {
            access: Access {
                token: attribute("git.authtokensecret"),
                header: attribute("git.authheadersecret"),
                agent: attribute("git.mountsshsock"),
                known_hosts: attribute("git.knownsshhosts"),
            },
            keeps_git: is_set("git.keepgitdir"),
            skips_submodules: is_set("git.skipsubmodules"),
            checksum: attribute("git.checksum"),
            address,
        })
    }

    /// Returns the commit that a build would check out now.
    ///
    /// # Errors
    /// Fails if the repository cannot be reached, or lacks the reference.
    pub(crate) async fn find(&self, context: &StepContext) -> Result<String, BuildError> {
        let git = Git::new(context, &self.address, &self.access).await?;
        Ok(self.commit(&git).await?.0)
    }

    /// Finds the commit that the reference means now. Also returns the full name of the reference, such as
    /// `refs/tags/v1`; `None` for a commit and for the default branch.
    async fn commit(&self, git: &Git) -> Result<(String, Option<String>), BuildError> {
        let reference = &self.address.reference;
        let (commit, name) = if is_commit(reference) {
            (reference.clone(), None)
        } else {
            let wanted = if reference.is_empty() {
                "HEAD"
            } else {
                reference
            };
            let peeled = format!("{wanted}^{{}}");
            let arguments = [
                "ls-remote",
                "--",
                &self.address.plain_url(),
                wanted,
                &peeled,
            ];
            let listed = git.run(Path::new("/"), &arguments).await?;
            find_commit(&listed, wanted).ok_or_else(|| {
                let text = format!("the repository {} has no {wanted}", self.address.shown());
                Failure::not_found(text)
            })?
        };
        if !commit.starts_with(&self.checksum) {
            return Err(BuildError::invalid(format!(
                "{} is the commit {commit}, but the build expects {}",
                self.address.shown(),
                self.checksum
            )));
        }
        Ok((commit, name))
    }
}

/// Selects the commit of a reference in the output of `git ls-remote`. A branch comes before a tag, as in
/// `git checkout`. A tag with a message has an object of its own, and the line with `^{}` names its commit.
fn find_commit(listed: &str, wanted: &str) -> Option<(String, Option<String>)> {
    let find = |name: &str| {
        let mut lines = listed.lines().filter_map(|line| line.split_once('\t'));
        let found = lines.find(|(_, reference)| *reference == name);
        let full = name
            .starts_with("refs/")
            .then(|| name.trim_end_matches("^{}").to_owned());
        found.map(|(commit, _)| (commit.to_owned(), full))
    };
    let short = wanted.trim_start_matches("refs/");
    [
        format!("refs/{short}^{{}}"),
        format!("refs/{short}"),
        format!("refs/heads/{short}"),
        format!("refs/tags/{short}^{{}}"),
        format!("refs/tags/{short}"),
        wanted.to_owned(),
    ]
    .iter()
    .find_map(|name| find(name))
    .filter(|(commit, _)| is_commit(commit))
}

impl Source for GitSource {
    fn resolve<'a>(
        &'a self,
        context: &'a StepContext,
    ) -> BoxFuture<'a, Result<Resolved, BuildError>> {
        Box::pin(async {
            let git = Git::new(context, &self.address, &self.access).await?;
            let (commit, name) = self.commit(&git).await?;
            let mut key = format!(
                "git {commit} {:?} {} {}",
                self.address.folder, self.keeps_git, self.skips_submodules
            );
            if self.keeps_git {
                // The repository contains its address and the reference.
                key.push_str(&self.address.plain_url());
                key.extend(name.iter().map(|name| format!(" {name}")));
            }
            Ok(Resolved {
                key: key.into_bytes(),
                content: Box::new(Commit {
                    source: self.clone(),
                    commit,
                    name,
                }),
            })
        })
    }
}

/// A commit to check out.
#[derive(Debug)]
struct Commit {
    source: GitSource,
    commit: String,
    /// Full name of the branch or tag; `None` if the build names neither.
    name: Option<String>,
}

impl Commit {
    /// Checks the commit out into a directory. Returns its time in seconds.
    async fn check_out(&self, git: &Git, directory: &Path) -> Result<i64, BuildError> {
        let address = &self.source.address;
        let run = async |arguments: &[&str]| git.run(directory, arguments).await;
        let format = match self.commit.len() {
            64 => "--object-format=sha256",
            _ => "--object-format=sha1",
        };
        run(&["init", "--quiet", format]).await?;
        run(&["remote", "add", "--", "origin", &address.plain_url()]).await?;
        let fetch = ["fetch", "--quiet", "--no-tags", "--depth=1", "origin"];
        let by_commit = [&fetch[..], &[&self.commit]].concat();
        if let Err(error) = run(&by_commit).await {
            tracing::debug!(%error, "the git server does not send single commits");
            // Without a depth, this also finds commits that are not the last one of a branch.
            let all = [
                "+refs/heads/*:refs/remotes/origin/*",
                "+refs/tags/*:refs/tags/*",
            ];
            // Pull requests are neither branches nor tags.
            let named = self.name.as_deref();
            run(&[&["fetch", "--quiet", "origin"], &all[..], named.as_slice()].concat()).await?;
        }
        run(&["checkout", "--quiet", "--detach", &self.commit]).await?;
        // Builds keep `.git` to ask for their version, as `git describe` does.
        if let Some(name) = self.name.as_deref().filter(|_| self.source.keeps_git) {
            if let Some(branch) = name.strip_prefix("refs/heads/") {
                run(&["checkout", "--quiet", "-B", branch]).await?;
            } else if run(&["show-ref", "--verify", name]).await.is_err() {
                run(&[
                    "fetch",
                    "--quiet",
                    "--no-tags",
                    "origin",
                    &format!("{name}:{name}"),
                ])
                .await?;
            }
        }
        let modules = format!("{}:.gitmodules", self.commit);
        if !self.source.skips_submodules && run(&["cat-file", "-e", &modules]).await.is_ok() {
            let update = ["submodule", "--quiet", "update", "--init", "--recursive"];
            if let Err(error) = run(&[&update[..], &["--depth=1"]].concat()).await {
                tracing::debug!(%error, "the server of a submodule does not send single commits");
                run(&update).await?;
            }
        }
        let time = run(&["show", "--no-patch", "--format=%ct", &self.commit]).await?;
        time.trim().parse().map_err(|_| {
            BuildError::invalid(format!("the commit {} has an invalid time", self.commit))
        })
    }
}

impl Fetch for Commit {
    fn fetch<'a>(&'a self, context: &'a StepContext) -> BoxFuture<'a, Result<Tree, BuildError>> {
        Box::pin(async {
            let source = &self.source;
            let git = Git::new(context, &source.address, &source.access).await?;
            let images = context.services.images.clone();
            // No repository has a file that is named after its own commit.
            let checkout = format!(".checkout-{}", self.commit);
            let name = checkout.clone();
            let (workspace, path) = blocking::try_run(move || {
                let mut workspace = Workspace::new(&images, &[])?;
                let made = workspace.root()?.make_path(Path::new(&name), 0o755);
                let path = made.and_then(|made| fs::real_path(&made));
                Ok((workspace, path.map_err(|error| cannot_store(&error))?))
            })
            .await?;
            let time = self.check_out(&git, &path).await?;
            let (folder, keeps_git) = (source.address.folder.clone(), source.keeps_git);
            let shown = source.address.shown();
            let tree = blocking::try_run(move || {
                let mut workspace = workspace;
                let root = workspace.root()?;
                let arranged = arrange(root, OsStr::new(&checkout), &folder);
                let finished = arranged.and_then(|()| finish(root, keeps_git, time));
                finished.map_err(|error| {
                    if error.kind() == io::ErrorKind::NotFound {
                        let text = format!("the repository {shown} has no folder {folder:?}");
                        return Failure::not_found(text);
                    }
                    cannot_store(&error)
                })?;
                Ok(workspace
                    .adopt()?
                    .into_iter()
                    .map(std::sync::Arc::new)
                    .collect())
            })
            .await?;
            Ok(tree)
        })
    }

    fn version(&self) -> Option<String> {
        Some(self.commit.clone())
    }

    fn description(&self) -> Option<Description> {
        Some(Description {
            kind: "source.git.checkout".to_owned(),
            text: format!("git snapshot for {}", self.source.address.shown()),
        })
    }
}

fn cannot_store(error: &io::Error) -> Failure {
    let text = format!("cannot store the files of a repository: {error}");
    Failure::new(ErrorKind::Internal, text)
}

/// Moves the files of `folder` from the checkout to the root directory, and removes the rest.
fn arrange(root: &Directory, checkout: &OsStr, folder: &str) -> io::Result<()> {
    let files = root.enter(checkout)?;
    // Links in the repository cannot lead out of it.
    let wanted = match folder.trim_matches('/') {
        "" => files,
        folder => files.open_dir(Path::new(folder))?,
    };
    for entry in wanted.entries()? {
        wanted.rename(&entry.name, root, &entry.name)?;
    }
    root.remove_tree(checkout)
}

/// Sets the times of all files, and removes what `git` has left.
fn finish(directory: &Directory, keeps_git: bool, time: i64) -> io::Result<()> {
    for entry in directory.entries()? {
        if entry.name == GIT && !keeps_git {
            directory.remove_tree(&entry.name)?;
            continue;
        }
        let file = directory.stat(&entry.name)?;
        if file.is_some_and(|file| file.is_dir()) {
            finish(&directory.enter(&entry.name)?, keeps_git, time)?;
        } else {
            directory.set_times(&entry.name, (time, 0))?;
        }
    }
    // This comes last, because the removal of a file changes the time of its directory.
    fs::set_times(directory, (time, 0))
}
