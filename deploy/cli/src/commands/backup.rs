//! The commands `shoal backup`.

pub(crate) mod accept;
pub(crate) mod access;
pub(crate) mod events;
pub(crate) mod password;
mod restore;
mod target;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use shoal_api_types::{Backup, BackupAccess};
use shoal_cli_client::Request;
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_proto::time::Timestamp;
use shoal_render::exit::Failures;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::prompt::confirm;

use self::events::follow;
use crate::commands::volume::cluster::size;
use crate::parse;

/// Back up volumes and the cluster's state, and restore them
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup target add --password-file backup.key --node w2 shelf /srv/backups
  shoal service update --backup shelf db
  shoal backup run db")]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    Accept(accept::AcceptArgs),
    Check(CheckArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    Prune(PruneArgs),
    Repair(RepairArgs),
    Restore(restore::RestoreArgs),
    Run(RunArgs),
    Target(target::TargetArgs),
    Try(restore::TryArgs),
}

/// Back up now, and update the standby copies
#[derive(Debug, Args)]
#[command(
    after_help = "Without a service, this backs up all services and the cluster's state.
Example:
  shoal backup run shop_db"
)]
struct RunArgs {
    /// Back up only to this target
    #[arg(long, conflicts_with = "service")]
    target: Option<String>,
    /// Service name or ID
    service: Vec<String>,
}

/// List backups
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup ls shop_data")]
struct ListArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display the IDs of restic's snapshots
    #[arg(short, long)]
    quiet: bool,
    /// List only this target
    #[arg(long)]
    target: Option<String>,
    /// List only the backups of this service or volume
    name: Option<String>,
}

/// Check that the backups of targets are whole, which also happens weekly
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup check --read-data offsite")]
struct CheckArgs {
    /// Also download and verify all contents
    #[arg(long)]
    read_data: bool,
    /// Target name; the default is all targets
    target: Vec<String>,
}

/// Remove the backups that no retention keeps, which also happens daily
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup prune offsite")]
struct PruneArgs {
    /// File with keys of the bucket that can delete, for this run only
    #[arg(long, value_name = "FILE", requires = "target")]
    keys_file: Option<PathBuf>,
    /// Target name; the default is all targets
    target: Vec<String>,
}

/// Cut the lost data out of a target's backups, so that new backups are whole
#[derive(Debug, Args)]
#[command(
    after_help = "It reads all data up to three times: to name the backups that lose data, to repair, and to verify.

Example:
  shoal backup repair offsite"
)]
struct RepairArgs {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Target name
    target: String,
}

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("CreatedAt", "CREATED AT"),
        ("Of", "OF"),
        ("Volumes", "VOLUMES"),
        ("Size", "SIZE"),
        ("Target", "TARGET"),
        ("Tried", "TRIED"),
    ],
    table: "{{.ID}}\t{{.CreatedAt}}\t{{.Of}}\t{{.Volumes}}\t{{.Size}}\t{{.Target}}\t{{.Tried}}",
    quiet: "{{.ID}}",
};

impl BackupArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            BackupCommand::Accept(args) => args.run(context).await,
            BackupCommand::Check(args) => {
                on_targets(context, args.target, "check", |request| {
                    request.query_if("readData", args.read_data)
                })
                .await
            }
            BackupCommand::Ls(args) => args.run(context).await,
            BackupCommand::Prune(args) => {
                let mut keys = BackupAccess::default();
                access::read_keys(&mut keys, args.keys_file.as_deref())?;
                let keys = serde_json::to_value(keys)?;
                on_targets(context, args.target, "prune", |request| {
                    request.body(keys.clone())
                })
                .await
            }
            BackupCommand::Repair(args) => args.run(context).await,
            BackupCommand::Try(args) => args.run(context).await,
            BackupCommand::Restore(args) => args.run(context).await,
            BackupCommand::Run(args) => args.run(context).await,
            BackupCommand::Target(args) => args.run(context).await,
        }
    }
}

/// Without names, it takes all targets.
async fn on_targets<'a>(
    context: &'a Context,
    mut names: Vec<String>,
    verb: &str,
    complete: impl Fn(Request<'a>) -> Request<'a>,
) -> anyhow::Result<()> {
    if names.is_empty() {
        let ready = target::all(context)
            .await?
            .into_iter()
            .filter(|target| target.is_ready);
        names.extend(ready.map(|target| target.name));
        anyhow::ensure!(
            !names.is_empty(),
            "the cluster has no backup target: see `shoal backup target add --help`"
        );
    }

    let mut failures = Failures::default();
    for name in names {
        let request = context
            .client
            .post(format!("{}/{verb}", target::path(&name)));
        failures.keep(follow(complete(request)).await);
    }
    failures.finish()
}

impl RunArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        if self.service.is_empty() {
            return on_targets(context, Vec::from_iter(self.target), "run", |request| {
                request
            })
            .await;
        }
        let mut failures = Failures::default();
        for name in self.service {
            failures.keep(
                follow(
                    context
                        .client
                        .post(format!("/shoal/v1/services/{}/backup", escape(&name))),
                )
                .await,
            );
        }
        failures.finish()
    }
}

impl ListArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let request = context.client.get("/shoal/v1/backups");
        let request = request
            .query_some("target", self.target)
            .query_some("name", self.name);
        let backups: Vec<Backup> = request.list().await?;
        LISTING.print(
            self.format.as_deref(),
            self.quiet,
            backups.iter().map(backup_row).collect(),
        )
    }
}

fn backup_row(backup: &Backup) -> Row {
    let of = match backup.service.as_str() {
        "" => "the cluster's state".to_owned(),
        service => format!("{service}.{}", backup.slot),
    };
    let tried = match backup.is_repaired {
        true => "lacks data".to_owned(),
        false => to_the_second(&backup.tried_at),
    };
    row([
        ("ID", backup.id.chars().take(8).collect()),
        ("CreatedAt", to_the_second(&backup.created_at)),
        ("Of", of),
        ("Volumes", backup.volumes.join(", ")),
        ("Size", size(backup.size_bytes)),
        ("Target", backup.target.clone()),
        ("Tried", tried),
    ])
}

pub(crate) fn to_the_second(time: &str) -> String {
    Timestamp::parse(time).map_or_else(|_| time.to_owned(), |time| time.whole_seconds().to_string())
}

/// Returns the value of `--at` for the API. It includes its whole second, because lists show no fractions.
pub(crate) fn until(text: Option<&str>) -> anyhow::Result<Option<Timestamp>> {
    let parse = |text| {
        let instant = parse::time::instant(text, jiff::Timestamp::now());
        let instant = instant
            .map_err(|reason| anyhow::anyhow!("invalid value {text:?} of --at: {reason}"))?;
        let seconds = instant.split('.').next().unwrap_or_default().parse()?;
        Ok(Timestamp(
            Timestamp::from_seconds(seconds)
                .0
                .saturating_add(999_999_999),
        ))
    };
    text.map(parse).transpose()
}

impl RepairArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let request = || context.client.post(target::path(&self.target) + "/repair");
        if !self.force {
            follow(request()).await?;
            anyhow::ensure!(
                confirm("The repair drops this data for good.")?,
                "nothing was repaired: answer y, or add --force"
            );
        }
        follow(request().query_if("force", true)).await
    }
}
