//! Repeats changes of local files in a container.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_compose::machine::Container;
use shoal_compose::model::{Hook, Watch};

use super::tree::Changes;
use crate::commands::compose::hooks;
use crate::commands::container::copy::pack::pack_entries;

/// The kernel limits the size of a command line, so one `rm` gets at most this many paths.
const PATHS_PER_COMMAND: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Paths in the container, to be removed with their contents.
    removals: Vec<String>,
    /// Local paths, each with its path in the container without the first slash.
    copies: Vec<(PathBuf, PathBuf)>,
    /// Whether changes were left out because of a bind mount.
    pub(super) meets_bind: bool,
}

impl Plan {
    /// The plan leaves bind mounts alone. A change there would reach the files of the host, which
    /// are often the watched files themselves.
    pub(super) fn new(rule: &Watch, changes: &Changes, container: &Container) -> Self {
        let mounts = container.summary.items("Mounts").iter();
        let binds = mounts.filter(|mount| mount.text("Type") == "bind");
        let binds = Vec::from_iter(binds.map(|mount| Path::new(mount.text("Destination"))));
        let is_bound = |path: &Path| binds.iter().any(|bind| path.starts_with(bind));

        let mut plan = Self::default();
        for path in &changes.removed {
            let target = target(rule, path);
            if is_bound(&target) || binds.iter().any(|bind| bind.starts_with(&target)) {
                plan.meets_bind = true;
            } else if !plan
                .removals
                .last()
                .is_some_and(|last| target.starts_with(last))
            {
                plan.removals.push(target.to_string_lossy().into_owned());
            }
        }
        for path in &changes.written {
            let target = target(rule, path);
            if is_bound(&target) {
                plan.meets_bind = true;
            } else {
                plan.copies
                    .push((path.clone(), target.iter().skip(1).collect()));
            }
        }
        plan
    }

    /// Removals need `rm` in a running container. If they fail, the files are still copied.
    pub(super) async fn apply(
        mut self,
        context: &Context,
        rule: &Watch,
        id: &str,
    ) -> anyhow::Result<()> {
        let removed = self.remove(context, id).await;
        // If the rule names a link, the container needs the file behind it.
        for (path, _) in self
            .copies
            .iter_mut()
            .filter(|(path, _)| *path == rule.path)
        {
            *path = path.canonicalize()?;
        }
        if !self.copies.is_empty() {
            let request = context.client.put(format!("/containers/{id}/archive"));
            let request = request
                .query("path", "/")
                .query_if("copyUIDGID", true)
                .query_if("noOverwriteDirNonDir", true);
            request.tar(pack_entries(self.copies)).done().await?;
        }
        removed.context("cannot remove files with rm")
    }

    async fn remove(&self, context: &Context, id: &str) -> anyhow::Result<()> {
        for paths in self.removals.chunks(PATHS_PER_COMMAND) {
            let hook = Hook {
                command: [&["rm".to_owned(), "-rf".to_owned()], paths].concat(),
                // The files of an image usually belong to root.
                user: Some("0".to_owned()),
                ..Hook::default()
            };
            hooks::run(context, id, &hook).await?;
        }
        Ok(())
    }
}

/// Returns the absolute path in the container for a local path.
fn target(rule: &Watch, path: &Path) -> PathBuf {
    let text = rule.target.as_deref().unwrap_or_default();
    let mut target = Path::new("/").join(text);
    if path == rule.path && text.ends_with('/') {
        target.extend(path.file_name());
    }
    target.extend(path.iter().skip(rule.path.iter().count()));
    target
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rule(path: &str, target: &str) -> Watch {
        Watch {
            path: path.into(),
            target: Some(target.into()),
            ..Watch::default()
        }
    }

    #[test]
    fn files_of_the_host_are_never_touched() {
        let mounts = json!([{"Type": "bind", "Destination": "/app/var/data"}]);
        let paths =
            |names: &str| Vec::from_iter(names.split(' ').map(|name| Path::new("/src").join(name)));
        let changes = Changes {
            removed: paths("old old/a var var/data var/data/a var/log"),
            written: paths("new var/data/b"),
        };

        let plan = Plan::new(
            &rule("/src", "/app"),
            &changes,
            &Container::new(json!({"Mounts": mounts})),
        );
        assert_eq!(plan.removals, ["/app/old", "/app/var/log"]);
        assert_eq!(
            plan.copies,
            [(PathBuf::from("/src/new"), PathBuf::from("app/new"))]
        );
        assert!(plan.meets_bind);
    }

    #[test]
    fn a_single_file_gets_the_name_of_its_target() {
        let of = |text| target(&rule("/src/a", text), Path::new("/src/a")).into_os_string();
        assert_eq!(of("/etc/b"), "/etc/b");
        assert_eq!(of("/etc/"), "/etc/a");
    }
}
