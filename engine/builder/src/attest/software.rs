//! Lists of the software in a result (SBOM). The builder makes them itself from the files, or reads what a
//! generator has written.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use shoal_buildkit::gateway;
use shoal_engine_sys::fs::{Directory, FileKind};
use shoal_proto::boolean;
use shoal_sbom::{DocumentInfo, Inventory, format_of};

use super::bundle;
use crate::export::{Steps, Target, epoch};
use crate::statement::{AttestedFiles, SCAN, SPDX, Statement};
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// Maximum size in bytes of a file that names packages. The largest databases have a few MiB.
const LARGEST_FILE: u64 = 16 << 20;

/// Lets the builder list the software in a result if the client wants a list, and the frontend has made none.
///
/// # Errors
/// Fails if the client names a generator, which only a frontend can run.
pub(super) fn add_missing(
    options: &BTreeMap<String, String>,
    target: &mut Target,
) -> Result<(), BuildError> {
    let Some(option) = options.get("attest:sbom") else {
        return Ok(());
    };
    let has = |beginning: &str| option.split(',').any(|field| field.starts_with(beginning));
    let mut attested = target.attested.iter();
    if boolean::is_true_in(option, "disabled")
        || attested.any(|files| files.message.in_toto_predicate_type == SPDX)
    {
        return Ok(());
    }
    if has("generator=") {
        return Err(BuildError::unsupported(
            "the frontend of this build does not support generators of SBOMs: use --sbom=true",
        ));
    }

    let message = gateway::Attestation {
        metadata: [(SCAN.to_owned(), Bytes::from_static(b"sbom"))].into(),
        ..gateway::Attestation::default()
    };
    let tree = target.tree.clone();
    target.attested.push(AttestedFiles { message, tree });
    Ok(())
}

/// Makes the statements that a frontend wants for a result.
pub(super) async fn read(
    services: &Arc<Services>,
    job: &Arc<Job>,
    target: &Target,
    source: AttestedFiles,
) -> Result<Vec<Statement>, BuildError> {
    let Some(name) = source.message.metadata.get(SCAN) else {
        let images = services.images.clone();
        return blocking(move || {
            let view = source.tree.open(&images)?;
            bundle::read(view.directory(), &source.message)
        })
        .await;
    };
    let name = String::from_utf8_lossy(name).into_owned();
    let title = format!("[{}] listing the software in {}", target.id, place(&name));
    let steps = Steps::begin(&job.progress, 0, &title);
    let listed = list(services, target, source.tree, name).await;
    if let Ok((_, warnings)) = &listed {
        for warning in warnings {
            steps.warn(warning);
        }
    }
    steps.end(&listed);
    Ok(vec![listed?.0])
}

/// Names the files for people. The file name of the list has the short name.
fn place(name: &str) -> String {
    match name {
        "sbom" => "the image".to_owned(),
        "context" => "the build context".to_owned(),
        stage => format!("the stage {stage}"),
    }
}

/// Lists the software in some files. Returns a warning for each file that cannot be read.
async fn list(
    services: &Arc<Services>,
    target: &Target,
    tree: Tree,
    name: String,
) -> Result<(Statement, Vec<String>), BuildError> {
    let images = services.images.clone();
    let now = services.options.clock.now();
    let created = epoch(target).map_or(now, shoal_proto::time::Timestamp::from_seconds);
    blocking(move || {
        let view = tree.open(&images)?;
        let mut scan = Scan::default();
        scan.walk(view.directory());
        let document = scan.inventory.document(&DocumentInfo {
            name: &place(&name),
            created,
            tool: concat!("shoal-", env!("CARGO_PKG_VERSION")),
        });
        let file_name = match name.as_str() {
            "sbom" => "sbom.spdx.json".to_owned(),
            other => format!("sbom-{}.spdx.json", other.replace('/', "-")),
        };
        Ok((Statement::new(SPDX, &document, file_name)?, scan.warnings))
    })
    .await
}

/// The walk through the files of an image.
#[derive(Debug, Default)]
struct Scan {
    inventory: Inventory,
    warnings: Vec<String>,
}

impl Scan {
    /// Reads all files that name packages. Damaged ones give a warning.
    fn walk(&mut self, root: &Directory) {
        let mut folders = vec![PathBuf::new()];
        while let Some(folder) = folders.pop() {
            if let Err(error) = self.folder(root, &folder, &mut folders) {
                self.warn(&folder, &error.to_string());
            }
        }
    }

    fn warn(&mut self, path: &Path, reason: &str) {
        let text = format!("the SBOM leaves out /{}: {reason}", path.display());
        self.warnings.push(text);
    }

    fn folder(
        &mut self,
        root: &Directory,
        path: &Path,
        folders: &mut Vec<PathBuf>,
    ) -> io::Result<()> {
        let directory = if path.as_os_str().is_empty() {
            root.try_clone()?
        } else {
            root.open_dir(path)?
        };
        let mut entries = directory.entries()?;
        // Equal images have equal warnings.
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        for entry in entries {
            let Some(metadata) = directory.stat(&entry.name)? else {
                continue;
            };
            let path = path.join(&entry.name);
            if metadata.kind == FileKind::Directory {
                folders.push(path);
                continue;
            }
            // Links lead to files that the walk finds at their own place.
            let Some(name) = path.to_str().filter(|_| metadata.kind == FileKind::File) else {
                continue;
            };
            let Some(format) = format_of(name) else {
                continue;
            };
            if metadata.size > LARGEST_FILE {
                self.warn(
                    &path,
                    &format!("it is larger than {} MiB", LARGEST_FILE >> 20),
                );
                continue;
            }
            let mut bytes = Vec::new();
            let file = directory.open_regular(&entry.name);
            let read = file.and_then(|file| file.take(LARGEST_FILE).read_to_end(&mut bytes));
            let added = match read {
                Ok(_) => self.inventory.read(name, format, &bytes),
                Err(error) => Err(error.to_string()),
            };
            if let Err(reason) = added {
                self.warn(&path, &reason);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_and_strange_files_are_left_out() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write(
            "app/Cargo.lock",
            "[[package]]\nname = \"serde\"\nversion = \"1.0.0\"\n",
        );
        write("old/Cargo.lock", "[[package]");
        write("far/Cargo.lock/file", "a folder with the name of a file");
        std::os::unix::fs::symlink("/etc/passwd", root.path().join("requirements.txt")).unwrap();

        let mut scan = Scan::default();
        scan.walk(&Directory::open(root.path()).unwrap());
        let packages = scan.inventory.packages();
        let names: Vec<_> = packages
            .iter()
            .map(|package| package.name.as_str())
            .collect();
        assert_eq!(names, ["serde"]);
        assert_eq!(scan.warnings.len(), 1, "{:?}", scan.warnings);
        assert!(scan.warnings[0].contains("/old/Cargo.lock"));
    }
}
