//! The input of [`load`](crate::load).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The files that a project may refer to.
pub trait Files {
    /// Returns the content of the file at an absolute path, or standard input for `-`.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
}

/// Files in memory, as pairs of an absolute path and the content.
impl Files for &[(&str, &str)] {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let found = self.iter().find(|(name, _)| Path::new(name) == path);
        let (_, content) = found.ok_or(io::ErrorKind::NotFound)?;
        Ok(content.as_bytes().to_vec())
    }
}

/// The caller's flags and environment.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The absolute folder against which the other paths of the options are resolved.
    pub working_directory: PathBuf,
    /// The variables of the process. They win over those of `env_files`.
    pub environment: BTreeMap<String, String>,
    /// If empty, `COMPOSE_FILE` applies, or else the nearest `compose.yaml` with its override file.
    pub files: Vec<PathBuf>,
    /// If `None`, `COMPOSE_PROJECT_NAME` applies, or else the key `name`, or the folder's name.
    pub name: Option<String>,
    /// The project is a stack, whose name may also have capitals and dots.
    pub is_stack: bool,
    /// If `None`, the folder of the first file applies.
    pub project_directory: Option<PathBuf>,
    /// If empty, `COMPOSE_ENV_FILES` applies, or else `.env` in the project's folder.
    pub env_files: Vec<PathBuf>,
    /// If empty, `COMPOSE_PROFILES` applies. `*` enables all profiles.
    pub profiles: Vec<String>,
    /// Services that the command names. They must exist, and their profiles are enabled.
    pub services: Vec<String>,
    pub skip: Vec<Skip>,
}

/// A step of loading that the caller does not want.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skip {
    /// Variables stay in the values. Such a project is only good for printing.
    Interpolation,
    /// Relative paths stay relative.
    PathResolution,
    /// `env_file` stays in the services, and its files are not read.
    EnvResolution,
    /// The default network, the names of objects and implied dependencies are not added.
    Normalization,
    /// References between services and objects are not checked.
    Consistency,
    /// Networks, volumes, secrets and configs stay even if no enabled service uses them.
    Pruning,
    /// As in `docker stack deploy`, `.env` is not read, and the values of `env_file` keep their
    /// quotes, comments and dollar signs.
    DotenvRules,
}

impl Options {
    pub(crate) fn skips(&self, step: Skip) -> bool {
        self.skip.contains(&step)
    }
}
