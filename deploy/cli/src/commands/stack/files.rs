//! The flags that select the files of a stack, and the `stack config` command.

use std::path::PathBuf;

use clap::Args;
use shoal_compose::{Options, Skip, stack};
use shoal_render::output;

use crate::commands::project::{self, ProjectFlags};

#[derive(Debug, Args)]
pub(super) struct FileFlags {
    /// Compose file, or "-" for standard input; later files override earlier ones (default:
    /// compose.yaml and its override file)
    #[arg(
        short,
        long,
        short_alias = 'f',
        alias = "file",
        value_name = "FILE",
        value_delimiter = ','
    )]
    compose_file: Vec<PathBuf>,
    /// File with variables, instead of .env
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Enable the services of a profile, or of all profiles with "*"
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Folder for relative paths (default: the folder of the first file)
    #[arg(long, value_name = "FOLDER")]
    project_directory: Option<PathBuf>,
}

impl FileFlags {
    pub(super) fn options(&self, stack: Option<&str>) -> anyhow::Result<Options> {
        let flags = ProjectFlags {
            files: self.compose_file.clone(),
            project_name: stack.map(str::to_owned),
            project_directory: self.project_directory.clone(),
            profiles: self.profile.clone(),
            env_files: self.env_file.clone(),
        };
        Ok(Options {
            is_stack: true,
            skip: vec![Skip::Pruning],
            ..flags.options()?
        })
    }
}

/// Print the Compose files of a stack, merged and with their variables replaced
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack config -c compose.yaml -c production.yaml")]
pub(super) struct ConfigArgs {
    #[command(flatten)]
    files: FileFlags,
    /// Merge the files, but keep their variables
    #[arg(long)]
    skip_interpolation: bool,
}

impl ConfigArgs {
    pub(super) fn run(self) -> anyhow::Result<()> {
        let mut options = self.files.options(None)?;
        // The output may be deployed under any name, so its volumes must not get that of the folder.
        options
            .skip
            .extend([Skip::Normalization, Skip::Consistency]);
        if self.skip_interpolation {
            options.skip.push(Skip::Interpolation);
        }
        output::exact_text(stack::to_yaml(project::load(&options)?))
    }
}
