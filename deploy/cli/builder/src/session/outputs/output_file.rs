//! Files beside the results of a build, which can contain links to anywhere.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::Target;

/// A file to write during or after the build.
#[derive(Debug, Clone)]
pub struct OutputFile {
    path: PathBuf,
    /// Where the path may lead. `None` if its folder did not exist before the build.
    real: Option<PathBuf>,
}

impl OutputFile {
    /// Finds out where a path leads. Call this before the build. Links in the folders of `outputs` do not count, because
    /// they can come from an earlier build.
    pub fn new(path: &Path, outputs: &[Option<Target>]) -> Self {
        let in_output = outputs.iter().flatten().find_map(|output| match output {
            Target::Folder(folder) => inside(path, folder),
            Target::File(_) | Target::Stdout => None,
        });
        Self {
            path: path.to_owned(),
            real: in_output.or_else(|| real(path).ok()),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the file, or empties it.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if a link of the result leads the path elsewhere.
    pub fn create(&self) -> io::Result<File> {
        if Some(real(&self.path)?) != self.real {
            let text = "the path leads through a link, which can come from the result of a build";
            return Err(io::Error::other(text));
        }
        File::create(&self.path)
    }
}

/// Returns the place of a path in a folder without links. `None` if it lies elsewhere.
fn inside(path: &Path, folder: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let rest = path.strip_prefix(std::path::absolute(folder).ok()?).ok()?;
    Some(folder.canonicalize().ok()?.join(rest))
}

/// Returns where a path leads, also if there is no file yet.
fn real(path: &Path) -> io::Result<PathBuf> {
    if let Ok(real) = path.canonicalize() {
        return Ok(real);
    }
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    let folder = folder.unwrap_or(Path::new(".")).canonicalize()?;
    let name = path.file_name().unwrap_or_default();
    // A link to a missing file, or to a pipe, which has no path.
    let target = std::fs::read_link(path).unwrap_or_else(|_| name.into());
    Ok(folder.join(target))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_count_only_if_they_are_older_than_the_build() {
        let folder = tempfile::tempdir().unwrap();
        let [file, own, new, gone] =
            ["file", "own", "new", "gone"].map(|name| folder.path().join(name));
        std::fs::write(&file, "old").unwrap();
        symlink(&file, &own).unwrap();
        let output_files = [&file, &own, &new, &gone].map(|path| OutputFile::new(path, &[]));

        symlink(&file, &new).unwrap();
        symlink(folder.path().join("missing"), &gone).unwrap();
        let are_written = output_files.map(|output_file| output_file.create().is_ok());
        assert_eq!(are_written, [true, true, false, false]);
        assert!(!folder.path().join("missing").exists());
    }

    #[test]
    fn links_of_earlier_builds_do_not_count() {
        let folder = tempfile::tempdir().unwrap();
        let output = folder.path().join("out");
        std::fs::create_dir(&output).unwrap();
        symlink(folder.path().join("file"), output.join("link")).unwrap();
        symlink(folder.path(), output.join("folder")).unwrap();
        let outputs = [None, Some(Target::Folder(output.clone()))];
        let is_written = |name: &str| {
            OutputFile::new(&output.join(name), &outputs)
                .create()
                .is_ok()
        };
        assert!(is_written("new"));
        assert!(!is_written("link"));
        assert!(!is_written("folder/new"));
    }
}
