//! Loads a Compose project from the disk, for `shoal compose` and `shoal stack`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use parking_lot::Mutex;
use shoal_compose::{Diagnostic, Files, Options, Project};
use shoal_render::output;

/// A file such as `/dev/zero` never ends, so reading stops here.
const MAX_FILE_BYTES: u64 = 16 << 20;

// The flags that select a project. A doc comment would replace the description of the command.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ProjectFlags {
    /// Compose file, or "-" for standard input; later files override earlier ones
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Name of the project (default: the key "name", or the name of the folder)
    #[arg(short = 'p', long, value_name = "NAME")]
    pub(crate) project_name: Option<String>,
    /// Folder for relative paths (default: the folder of the first file)
    #[arg(long, value_name = "FOLDER")]
    pub(crate) project_directory: Option<PathBuf>,
    /// Enable the services of a profile, or of all profiles with "*"
    #[arg(long = "profile", value_name = "NAME")]
    pub(crate) profiles: Vec<String>,
    /// File with variables, instead of .env
    #[arg(long = "env-file", value_name = "FILE")]
    pub(crate) env_files: Vec<PathBuf>,
}

impl ProjectFlags {
    /// Returns the options for [`load`], with the folder and the variables of this process.
    pub(crate) fn options(&self) -> anyhow::Result<Options> {
        // Compose files are Unicode, so they cannot use other variables.
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));

        Ok(Options {
            working_directory: working_directory().context("cannot find the current folder")?,
            environment: environment.collect(),
            files: self.files.clone(),
            name: self.project_name.clone(),
            project_directory: self.project_directory.clone(),
            env_files: self.env_files.clone(),
            profiles: self.profiles.clone(),
            ..Options::default()
        })
    }
}

/// Loads a project and prints its warnings.
pub(crate) fn load(options: &Options) -> anyhow::Result<Project> {
    let project = shoal_compose::load(options, &Disk)?;
    warn(&project.warnings);
    Ok(project)
}

/// Prints warnings on standard error.
pub(crate) fn warn(warnings: &[Diagnostic]) {
    for warning in warnings {
        output::note(format!("WARNING: {warning}"));
    }
}

/// Returns the current folder as the shell names it. Behind a symbolic link such as `current`, the
/// project then has the same name and paths as with `docker compose`.
fn working_directory() -> io::Result<PathBuf> {
    let real = std::env::current_dir()?;
    let named = std::env::var_os("PWD").map(PathBuf::from);
    let is_current = |path: &PathBuf| path.canonicalize().is_ok_and(|path| path == real);
    let named = named.filter(|path| path.is_absolute()).filter(is_current);
    Ok(named.unwrap_or(real))
}

/// The files of this machine.
pub(crate) struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        // A command may load its project twice, but a pipe can be read only once.
        static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

        if let Some(content) = PIPES.lock().get(path) {
            return Ok(content.clone());
        }
        let is_input = path == Path::new("-");
        let content = if is_input {
            read_bounded(&mut io::stdin())?
        } else {
            read_bounded(&mut File::open(path)?)?
        };
        if is_input || !path.is_file() {
            PIPES.lock().insert(path.to_owned(), content.clone());
        }
        Ok(content)
    }
}

fn read_bounded(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    let mut source = source.take(MAX_FILE_BYTES);
    source.read_to_end(&mut content)?;
    if source.limit() == 0 {
        let limit = MAX_FILE_BYTES >> 20;
        return Err(io::Error::other(format!(
            "the file has {limit} MiB or more"
        )));
    }
    Ok(content)
}
