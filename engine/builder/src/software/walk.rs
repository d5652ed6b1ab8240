//! The walk through the files of one layer or folder.

use std::io;
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{Directory, FileKind};
use shoal_sbom::{Findings, Format, format_of};

/// Maximum depth of folders. Each level keeps a file descriptor open.
const DEEPEST: usize = 100;

pub(super) fn read(root: &Directory) -> io::Result<Findings> {
    let mut walk = Walk::default();
    walk.folder(root, Path::new(""), 0)?;

    for (path, format) in walk.owner_lists {
        let file = root.open_file(&path)?;
        walk.findings
            .read_owners(&path.to_string_lossy(), format, file)?;
    }
    Ok(walk.findings)
}

#[derive(Default)]
struct Walk {
    findings: Findings,
    owner_lists: Vec<(PathBuf, Format)>,
}

impl Walk {
    fn folder(&mut self, directory: &Directory, path: &Path, depth: usize) -> io::Result<()> {
        if depth > DEEPEST {
            let reason = format!("folders are nested more than {DEEPEST} levels deep");
            self.findings.leave_out(&path.to_string_lossy(), &reason);
            return Ok(());
        }

        let mut entries = directory.entries()?;
        // Equal layers reach a limit at the same file.
        entries.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        for entry in entries {
            let Some(metadata) = directory.stat(&entry.name)? else {
                continue;
            };
            let path = path.join(&entry.name);
            if metadata.is_dir() {
                self.folder(&directory.enter(&entry.name)?, &path, depth + 1)?;
            }
            // Links lead to files that the walk finds at their own place. Pipes and devices are never opened.
            if metadata.kind != FileKind::File || metadata.size == 0 {
                continue;
            }

            let name = path.to_string_lossy();
            if let Some(format) = format_of(&name, metadata.mode & 0o111 != 0) {
                let file = directory.open_regular(&entry.name)?;
                self.findings.read(&name, format, file)?;
                if format.names_owners() {
                    self.owner_lists.push((path, format));
                }
            }
        }
        Ok(())
    }
}
