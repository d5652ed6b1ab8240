//! The `context` command: names for daemons, in the format and the folder of the docker CLI, so that
//! both programs share them.

pub(crate) mod archive;
mod change;
mod show;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use shoal_cli_client::contexts::{self as store, DEFAULT, Entry, Store, TlsFile};
use shoal_cli_client::credentials::config_file::ConfigFile;
use shoal_cli_client::endpoint::tls;
use shoal_render::exit::Failures;
use shoal_render::{output, terminal};

use crate::parse::host::{HostFlags, host_variable};
use change::{CreateArgs, UpdateArgs};
use show::{InspectArgs, LsArgs};

/// Manage contexts: names for daemons
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context create prod --docker host=ssh://me@server
  shoal context use prod")]
pub(crate) struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(Debug, Subcommand)]
enum ContextCommand {
    Create(CreateArgs),
    Export(ExportArgs),
    Import(ImportArgs),
    Inspect(InspectArgs),
    #[command(alias = "list")]
    Ls(LsArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
    Show(ShowArgs),
    Update(UpdateArgs),
    Use(UseArgs),
}

/// Everything that the commands need. They connect to no daemon.
struct Contexts<'a> {
    flags: &'a HostFlags,
    /// Folder with the client's configuration.
    folder: &'a Path,
    store: Store,
}

impl Contexts<'_> {
    /// Returns the name of the context that other commands would use now.
    fn current(&self) -> anyhow::Result<String> {
        self.flags.context_name(self.folder)
    }

    /// Returns a context. The default context is made from the flags and the environment.
    fn get(&self, name: &str) -> anyhow::Result<Entry> {
        if name != DEFAULT {
            return self.store.get(name);
        }
        let mut entry = Entry::new(DEFAULT);
        let settings = self.flags.default_tls(self.folder);
        let files = settings.as_ref().map(tls_files).transpose()?;
        let skips_verify = settings.is_some_and(|settings| !settings.verify);
        let host = self.flags.default_host();
        entry.set_docker(&host, skips_verify, files.unwrap_or_default());
        Ok(entry)
    }
}

/// Reads the files for TLS connections that a new context stores.
fn tls_files(settings: &tls::Settings) -> anyhow::Result<Vec<TlsFile>> {
    let named = [
        ("ca.pem", &settings.authority),
        ("cert.pem", &settings.certificate),
        ("key.pem", &settings.key),
    ];
    let mut files = Vec::new();
    for (name, path) in named {
        let Some(path) = path.as_ref().filter(|path| path.exists()) else {
            continue;
        };
        files.push(TlsFile {
            endpoint: store::DOCKER.to_owned(),
            name: name.to_owned(),
            content: std::fs::read(path)
                .with_context(|| format!("cannot read {}", path.display()))?,
        });
    }
    Ok(files)
}

impl ContextArgs {
    /// Runs the command. `folder` is the folder with the client's configuration.
    pub(crate) fn run(self, flags: &HostFlags, folder: &Path) -> anyhow::Result<()> {
        let contexts = &Contexts {
            flags,
            folder,
            store: Store::new(folder),
        };
        match self.command {
            ContextCommand::Create(args) => args.run(contexts),
            ContextCommand::Export(args) => args.run(contexts),
            ContextCommand::Import(args) => args.run(contexts),
            ContextCommand::Inspect(args) => args.run(contexts),
            ContextCommand::Ls(args) => args.run(contexts),
            ContextCommand::Rm(args) => args.run(contexts),
            ContextCommand::Show(args) => args.run(contexts),
            ContextCommand::Update(args) => args.run(contexts),
            ContextCommand::Use(args) => args.run(contexts),
        }
    }
}

/// Warns if a variable selects the daemon, because it takes precedence over `context`.
pub(super) fn warn_of_variable(context: &str) {
    if let Some(variable) = host_variable() {
        output::note(format!(
            "Warning: {variable} environment variable overrides the active context. To use \
             {context}, either set the global --context flag, or unset {variable} environment \
             variable."
        ));
    }
}

/// Export a context to a tar archive
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context export prod               writes prod.dockercontext
  shoal context export prod - | ssh me@desk shoal context import prod -")]
struct ExportArgs {
    /// Name of the context
    #[arg(value_name = "CONTEXT")]
    name: String,
    /// File to write, or - for standard output
    #[arg(value_name = "FILE|-")]
    file: Option<PathBuf>,
}

impl ExportArgs {
    fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        let archive = archive::pack(&contexts.get(&self.name)?)?;
        let default = || PathBuf::from(format!("{}.dockercontext", self.name));
        let path = self.file.unwrap_or_else(default);
        if path == Path::new("-") {
            if terminal::stdout_is_terminal() {
                bail!("cowardly refusing to export to a terminal, specify a file path");
            }
            return Ok(std::io::stdout().lock().write_all(&archive)?);
        }

        // The archive may contain a private key, so only the user can read it.
        let mut options = std::fs::OpenOptions::new();
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        options
            .write(true)
            .create_new(true)
            .open(&path)
            .and_then(|mut file| file.write_all(&archive))
            .with_context(|| format!("cannot write {}", path.display()))?;
        output::note(format!("Written file \"{}\"", path.display()));
        Ok(())
    }
}

/// Import a context from a tar archive
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context import prod prod.dockercontext")]
struct ImportArgs {
    /// Name of the context
    #[arg(value_name = "CONTEXT")]
    name: String,
    /// File to read, or - for standard input
    #[arg(value_name = "FILE|-")]
    file: PathBuf,
}

impl ImportArgs {
    fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        contexts.store.check_new(&self.name)?;
        let entry = if self.file == Path::new("-") {
            archive::unpack(&self.name, std::io::stdin().lock())?
        } else {
            let file = std::fs::File::open(&self.file)
                .with_context(|| format!("cannot open {}", self.file.display()))?;
            archive::unpack(&self.name, file)?
        };
        contexts.store.save(&entry)?;
        output::line(&self.name)?;
        output::note(format!("Successfully imported context \"{}\"", self.name));
        Ok(())
    }
}

/// Remove one or more contexts
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context rm prod")]
struct RmArgs {
    /// Remove a context even if it is in use
    #[arg(short, long)]
    force: bool,
    /// Names of the contexts
    #[arg(required = true, value_name = "CONTEXT")]
    names: Vec<String>,
}

impl RmArgs {
    fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        let current = contexts.current()?;
        let mut failures = Failures::default();
        for name in &self.names {
            if failures
                .keep(self.remove(contexts, name, &current))
                .is_some()
            {
                output::line(name)?;
            }
        }
        failures.finish()
    }

    fn remove(&self, contexts: &Contexts<'_>, name: &str, current: &str) -> anyhow::Result<()> {
        if name == DEFAULT {
            bail!("context \"{DEFAULT}\" cannot be removed");
        }
        if !self.force && !contexts.store.has(name) {
            bail!("context \"{name}\" does not exist");
        }
        // The docker CLI fails without the context that it has selected.
        let path = contexts.folder.join("config.json");
        let is_selected = ConfigFile::read(&path)?.selects(name);
        if (is_selected || name == current) && !self.force {
            bail!("context \"{name}\" is in use, set -f flag to force remove");
        }
        if is_selected {
            ConfigFile::edit(&path, |file| file.deselect(name))?;
        }
        contexts.store.remove(name)
    }
}

/// Print the name of the current context
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context show")]
struct ShowArgs {}

impl ShowArgs {
    fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        output::line(contexts.current()?)
    }
}

/// Use a context for all further commands
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context use prod
  shoal context use default")]
struct UseArgs {
    /// Name of the context
    #[arg(value_name = "CONTEXT")]
    name: String,
}

impl UseArgs {
    fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        let name = &self.name;
        if name != DEFAULT {
            contexts.store.get(name)?;
        }
        store::select(
            contexts.folder,
            Some(name)
                .filter(|name| *name != DEFAULT)
                .map(String::as_str),
        )?;
        output::line(name)?;
        output::note(format!("Current context is now \"{name}\""));
        if name != DEFAULT {
            warn_of_variable(&format!("\"{name}\""));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
