//! The command `builder`: builds, their cache and their records. `shoal buildx` is the same command.

mod cache;
mod history;
mod prune;
mod usage;

use clap::{Args, Subcommand};
use shoal_build_client::connection::Connection;
use shoal_cli_client::context::Context;
use shoal_render::exit::fail;

use super::image_build::BuildArgs;
use super::image_build::daemon::Api;
use super::refused::RefusedArgs;

/// Manage builds
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder du
  shoal builder history ls")]
pub(crate) struct BuilderArgs {
    #[command(subcommand)]
    command: BuilderCommand,
}

#[derive(Debug, Subcommand)]
enum BuilderCommand {
    /// Build from a file of targets (not available yet)
    #[command(hide = true)]
    Bake(RefusedArgs),
    #[command(alias = "b")]
    Build(Box<BuildArgs>),
    Cache(cache::CacheArgs),
    Du(usage::UsageArgs),
    History(history::HistoryArgs),
    Prune(prune::PruneArgs),
    /// Commands that only docker's plugin has
    #[command(hide = true, aliases = ["dap", "debug", "imagetools", "inspect", "ls", "rm", "stop", "use", "version"])]
    Create(RefusedArgs),
}

impl BuilderArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            BuilderCommand::Bake(args) => args.run(
                "'shoal builder bake' is not available yet: set DOCKER_HOST to the daemon's socket, and use \
                 'docker buildx bake'",
            ),
            BuilderCommand::Build(args) => args.run(context).await,
            BuilderCommand::Cache(args) => args.run(context).await,
            BuilderCommand::Create(args) => args.run(
                "shoal lacks this command of buildx, and 'shoal build' needs no setup: for the \
                 command, use 'docker buildx' with DOCKER_HOST",
            ),
            BuilderCommand::Du(args) => args.run(context).await,
            BuilderCommand::History(args) => args.run(context).await,
            BuilderCommand::Prune(args) => args.run(context).await,
        }
    }
}

async fn connect(context: &Context) -> anyhow::Result<Connection> {
    Connection::open(&Api(&context.client)).await
}

/// Returns the error of a request that is no build.
fn refused(status: tonic::Status) -> anyhow::Error {
    fail(
        1,
        format!("Error response from daemon: {}", status.message()),
    )
}

/// Turns `--filter` flags into a filter of the cache, which entries must fit in every part. `until` is an age in
/// nanoseconds instead.
fn filter(flags: &[String]) -> anyhow::Result<(Vec<String>, i64)> {
    let mut parts = Vec::new();
    let mut age = 0;
    for flag in flags {
        match flag.split_once('=') {
            Some(("until" | "unused-for", value)) => {
                let value = crate::parse::duration::nanoseconds(value);
                age = value.map_err(|why| fail(1, format!("invalid --filter '{flag}': {why}")))?;
            }
            Some(("id", value)) => parts.push(format!("id~={value}")),
            // The operators `!=` and `~=` stay.
            Some((name, value)) if name.ends_with(['!', '~']) => {
                parts.push(format!("{name}={value}"));
            }
            Some((name, value)) => parts.push(format!("{name}=={value}")),
            None => parts.push(flag.clone()),
        }
    }
    let filter = (!parts.is_empty()).then(|| parts.join(","));
    Ok((filter.into_iter().collect(), age))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_those_of_buildx() {
        let flags = [
            "until=1h",
            "type=regular",
            "id=ab",
            "description~=x",
            "shared",
        ];
        let flags = flags.map(str::to_owned);
        let (filter, age) = filter(&flags).unwrap();
        assert_eq!(filter, ["type==regular,id~=ab,description~=x,shared"]);
        assert_eq!(age, 3_600_000_000_000);
        assert_eq!(super::filter(&[]).unwrap(), (Vec::new(), 0));
        assert!(super::filter(&["until=soon".to_owned()]).is_err());
    }
}
