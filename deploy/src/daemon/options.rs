//! Options of `shoal daemon`, with the names that dockerd uses for them on the command line and in
//! the configuration file.
//!
//! ## Design notes
//! [`directive`] is the table of all options. [`command_line`] and [`merge`] combine the flags and
//! the file into one set of values, and [`settings`] parses this set. A reload combines the
//! original flags with the new content of the file. Options that need a restart keep their old
//! values.

mod advisories;
mod backups;
mod build_steps;
mod builder;
mod command_line;
mod directive;
mod dockerd;
mod host;
mod members;
mod merge;
mod registry;
mod resources;
mod settings;
mod task_logs;
#[cfg(test)]
mod tests;
pub(super) mod users;
mod value;

use serde_json::{Map, Value};

pub(crate) use backups::BackupOptions;
pub(crate) use command_line::{AS_DOCKERD, DaemonOptions};
pub(crate) use dockerd::lost_defaults;
pub(crate) use host::{Guard, Listen};
pub(crate) use settings::Settings;
pub(crate) use value::bytes as size;

use merge::Source;
use settings::Reader;

/// Options in effect, with the flags and the path of the file from which they were read.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    source: Source,
    as_dockerd: bool,
    directives: Map<String, Value>,
    /// All options with their types and default values.
    pub(crate) settings: Settings,
}

/// Combines the command line, the configuration file and the defaults.
///
/// # Errors
/// Fails if a value is invalid, if the named configuration file cannot be read, or if an option is
/// set both by a flag and in the file.
pub(crate) fn settle(options: &DaemonOptions) -> anyhow::Result<Options> {
    let source = Source::new(options);
    let directives = source.merged()?;
    let settings = read(&directives, options.as_dockerd, &source)?;
    Ok(Options {
        source,
        as_dockerd: options.as_dockerd,
        directives,
        settings,
    })
}

/// Returns the path of the configuration file, which may be missing or invalid.
pub(crate) fn file_of(options: &DaemonOptions) -> std::path::PathBuf {
    Source::new(options).path
}

fn read(
    directives: &Map<String, Value>,
    as_dockerd: bool,
    source: &Source,
) -> anyhow::Result<Settings> {
    let mut settings = Settings::read(&Reader::new(directives), as_dockerd)?;
    if let (Some(registry), Some(folder)) = (&mut settings.registry, source.path.parent()) {
        registry.begin_paths_in(folder);
    }
    Ok(settings)
}

impl Options {
    pub(crate) fn file(&self) -> &std::path::Path {
        &self.source.path
    }

    /// Returns the options that are set but have no effect, each with the reason.
    pub(crate) fn idle(&self) -> Vec<(&'static str, &'static str)> {
        merge::idle(&self.directives)
    }

    /// Logs the options that have no effect.
    pub(crate) fn log_idle(&self) {
        for text in &self.settings.warnings {
            tracing::warn!("{text}");
        }
        for (key, why) in self.idle() {
            tracing::debug!(key, why, "this option is accepted but has no effect");
        }
    }

    /// Reads the configuration file again. Returns the new options and the keys of the options that
    /// changed but need a restart; their old values stay in effect.
    ///
    /// # Errors
    /// Fails as [`settle`] does. The old options then stay in effect.
    pub(crate) fn reload(&self) -> anyhow::Result<(Self, Vec<String>)> {
        let new = self.source.merged()?;
        // Check the whole file, including options that need a restart, because otherwise the next
        // start could fail.
        let whole = read(&new, self.as_dockerd, &self.source)?;
        shoal_engine::Engine::check(&whole.engine)?;
        let (directives, late) = merge::reloaded(&self.directives, &new);
        let settings = read(&directives, self.as_dockerd, &self.source)?;
        Ok((
            Self {
                directives,
                settings,
                ..self.clone()
            },
            late,
        ))
    }
}
