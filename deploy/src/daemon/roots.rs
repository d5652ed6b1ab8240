//! Refuses another data root or exec root while containers still run with the former one.
//!
//! Containers outlive the daemon. After a copy of the data root, they would go on writing to the old folder,
//! and lose these writes at their next start. So each of the two folders has a file that names the other one.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use shoal_engine::shim::client::{Presence, presence};

/// Name of the file that describes the other folder.
const PARTNER: &str = "partner.json";

/// A folder. Its path alone does not tell it from a copy that took its place.
#[derive(Debug, Serialize, Deserialize)]
struct Folder {
    path: String,
    device: u64,
    inode: u64,
}

impl Folder {
    fn at(path: &Path) -> std::io::Result<Self> {
        let found = path.metadata()?;
        Ok(Self {
            path: path.to_string_lossy().into_owned(),
            device: found.dev(),
            inode: found.ino(),
        })
    }

    /// Returns the path of the last partner of `root`, unless this folder is that partner.
    fn replaces_partner_of(&self, root: &Path) -> Option<PathBuf> {
        let former: Self = serde_json::from_slice(&std::fs::read(root.join(PARTNER)).ok()?).ok()?;
        let is_same = (former.device, former.inode) == (self.device, self.inode);
        (!is_same).then(|| former.path.into())
    }
}

/// Returns whether a container of a data root runs in an exec root.
fn is_running(data_root: &Path, exec_root: &Path) -> bool {
    let shims = std::fs::read_dir(exec_root.join("shim"))
        .into_iter()
        .flatten()
        .flatten();
    let mut ours =
        shims.filter(|shim| data_root.join("containers").join(shim.file_name()).exists());
    ours.any(|shim| presence(&shim.path()) == Presence::There)
}

/// Returns a data root without the folder that `userns-remap` adds, such as `100000.100000`.
fn without_ids(root: &Path) -> &Path {
    let name = root.file_name().unwrap_or_default().to_string_lossy();
    let is_id = |text: &str| text.parse::<u32>().is_ok();
    let has_ids = name
        .split_once('.')
        .is_some_and(|(user, group)| is_id(user) && is_id(group));
    root.parent().filter(|_| has_ids).unwrap_or(root)
}

/// Fails if containers run with other folders. Changes nothing, and passes over a missing folder.
pub(super) fn check(data_root: &Path, exec_root: &Path) -> anyhow::Result<()> {
    if let Ok(data) = Folder::at(data_root)
        && let Some(former) = data.replaces_partner_of(exec_root)
        && (is_running(data_root, exec_root) || is_running(&former, exec_root))
    {
        if former != data_root && without_ids(&former) == without_ids(data_root) {
            bail!(
                "userns-remap has changed while containers still run in {}: stop them with `shoal daemon \
                 --teardown` and the former value, and change it then",
                former.display()
            );
        }
        bail!(
            "running containers still write to the former data root, which was at {}, and not to a copy of \
             it: go back to that folder, stop them with `shoal daemon --teardown`, and copy it only then",
            former.display()
        );
    }
    if let Ok(exec) = Folder::at(exec_root)
        && let Some(former) = exec.replaces_partner_of(data_root)
        && is_running(data_root, &former)
    {
        bail!(
            "containers still run with the former exec root {}: go back to that folder, and stop them \
             with `shoal daemon --teardown`",
            former.display()
        );
    }

    Ok(())
}

/// Checks that no container runs with other folders, and records these ones.
pub(super) fn pair(data_root: &Path, exec_root: &Path) -> anyhow::Result<()> {
    let read =
        |path: &Path| Folder::at(path).with_context(|| format!("cannot read {}", path.display()));
    let (data, exec) = (read(data_root)?, read(exec_root)?);
    check(data_root, exec_root)?;

    // A daemon has to start on a full disk, too.
    for (root, partner) in [(exec_root, &data), (data_root, &exec)] {
        let (path, text) = (root.join(PARTNER), serde_json::to_vec(partner)?);
        if std::fs::read(&path).ok().as_ref() != Some(&text)
            && let Err(error) = std::fs::write(&path, text)
        {
            tracing::warn!(path = %path.display(), %error, "cannot record the daemon's folders");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_folder_of_a_range_of_ids_is_left_out() {
        for (root, plain) in [("/d/100.200", "/d"), ("/d/a.1", "/d/a.1"), ("/d/1", "/d/1")] {
            assert_eq!(without_ids(Path::new(root)), Path::new(plain));
        }
    }
}
