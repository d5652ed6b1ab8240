//! The commands `backup target`.

use clap::{Args, Subcommand};
use shoal_api_types::{BackupTarget, NewBackupTarget};
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_proto::object::backup::check::Checks;
use shoal_render::listing::{Listing, Row, row};

use super::access::AccessFlags;
use super::events::follow;
use super::password::PasswordFlags;
use super::to_the_second;
use crate::commands::each;

const TARGETS: &str = "/shoal/v1/backup-targets";

pub(super) fn path(name: &str) -> String {
    format!("{TARGETS}/{}", escape(name))
}

pub(super) async fn all(context: &Context) -> anyhow::Result<Vec<BackupTarget>> {
    context.client.get(TARGETS).list().await
}

/// Manage the places of backups
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup target ls")]
pub(super) struct TargetArgs {
    #[command(subcommand)]
    command: TargetCommand,
}

#[derive(Debug, Subcommand)]
enum TargetCommand {
    Add(Box<AddArgs>),
    #[command(alias = "list")]
    Ls(ListArgs),
    Password(PasswordArgs),
    #[command(alias = "remove")]
    Rm(RemoveArgs),
    Update(UpdateArgs),
}

/// Add a bucket of S3 or a folder, and try a write
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup target add --password-file backup.key --keys-file s3.env offsite s3:https://s3.example.com/shop
  shoal backup target add --password-file backup.key --node w2 shelf /srv/backups")]
struct AddArgs {
    #[command(flatten)]
    access: AccessFlags,
    /// Save the services that name no target [default: true for the first target, if its repository is new]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    all_services: Option<bool>,
    /// Weekly check: "data" also reads a thirteenth of the contents [default: data]
    #[arg(long, value_name = "EXTENT", value_parser = Checks::ALL.map(<&str>::from))]
    check: Option<String>,
    /// Days, weeks and months of which the last backup stays [default: 7d,4w,6m]
    #[arg(long, value_name = "RETENTION")]
    keep: Option<String>,
    /// Node that has the folder; without it, all nodes have to share the folder
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    password: PasswordFlags,
    /// Times of the backups, as a cron expression [default: 0 2 * * *]
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedules [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Keep the cluster's state and images out of this target
    #[arg(long)]
    without_state: bool,
    /// Name of the target
    name: String,
    /// s3:https://SERVER/BUCKET[/PATH], or the absolute path of a folder
    location: String,
}

/// Let a target save all services, or only those that name it
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup target update --all-services offsite")]
struct UpdateArgs {
    /// Save the services that name no target, in place of the target that has done so
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", required = true)]
    all_services: Option<bool>,
    /// Name of the target
    name: String,
}

/// List targets
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup target ls --format '{{.Name}} {{.Image}}'")]
struct ListArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display names
    #[arg(short, long)]
    quiet: bool,
}

/// Change the password of a target
#[derive(Debug, Args)]
#[command(
    after_help = "The cluster's state is saved and verified under the new password before the former key is removed.
Older states still need the old password. After an interruption, repeat the command.
Example:
  shoal backup target password --password-file new.key offsite"
)]
struct PasswordArgs {
    #[command(flatten)]
    password: PasswordFlags,
    /// Name of the target
    name: String,
}

/// Remove targets from the cluster; their backups stay where they are
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal backup target rm shelf")]
struct RemoveArgs {
    /// Remove a target that services use, for example to add it again with new keys
    #[arg(short, long)]
    force: bool,
    /// Target name
    #[arg(required = true)]
    target: Vec<String>,
}

const LISTING: Listing = Listing {
    headers: &[
        ("Name", "NAME"),
        ("Location", "LOCATION"),
        ("Schedule", "SCHEDULE"),
        ("Keep", "KEEP"),
        ("State", "STATE SAVED"),
        ("Services", "SERVICES"),
        ("Checked", "CHECKED"),
        ("Image", "IMAGE"),
    ],
    table: "{{.Name}}\t{{.Location}}\t{{.Schedule}}\t{{.Keep}}\t{{.State}}\t{{.Services}}\t{{.Checked}}",
    quiet: "{{.Name}}",
};

impl TargetArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            TargetCommand::Add(args) => args.run(context).await,
            TargetCommand::Ls(args) => {
                let rows = all(context).await?.iter().map(target_row).collect();
                LISTING.print(args.format.as_deref(), args.quiet, rows)
            }
            TargetCommand::Password(args) => args.run(context).await,
            TargetCommand::Update(args) => {
                let request = context.client.post(path(&args.name) + "/update");
                follow(request.query_some("allServices", args.all_services)).await
            }
            TargetCommand::Rm(args) => {
                each::in_turn(&args.target, &|name| {
                    let request = context.client.delete(path(name));
                    request.query_if("force", args.force)
                })
                .await
            }
        }
    }
}

fn target_row(target: &BackupTarget) -> Row {
    let location = match target.node.as_str() {
        "" => target.location.clone(),
        node => format!("{} on {node}", target.location),
    };
    let state = match target.state_saved_at.as_str() {
        _ if !target.is_ready => "the test has not ended".to_owned(),
        _ if !target.has_state => "never".to_owned(),
        "" => "not yet".to_owned(),
        time => to_the_second(time),
    };
    let checked = match target.checked_at.as_str() {
        _ if target.is_damaged => "damaged".to_owned(),
        "" if target.check == Checks::None.into_str() => "never".to_owned(),
        "" => "not yet".to_owned(),
        time => to_the_second(time),
    };
    row([
        ("Checked", checked),
        ("Name", target.name.clone()),
        ("Location", location),
        (
            "Schedule",
            format!("{} {}", target.schedule, target.time_zone),
        ),
        (
            "Keep",
            target.keep.clone()
                + if target.is_append_only {
                    " (by hand)"
                } else {
                    ""
                },
        ),
        ("State", state),
        (
            "Services",
            if target.all_services {
                "all".to_owned()
            } else {
                target.services.join(", ")
            },
        ),
        ("Image", target.image.clone()),
    ])
}

impl AddArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let file = self.password.read_or_create()?;
        let has_further_lines = file.has_further_lines;
        let access = self.access.read(&self.location, file.password())?;
        self.password.confirm_saved("no target was added")?;

        let target = NewBackupTarget {
            name: self.name,
            access,
            node: self.node.unwrap_or_default(),
            schedule: self.schedule.unwrap_or_default(),
            time_zone: self.time_zone.unwrap_or_default(),
            keep: self.keep.unwrap_or_default(),
            check: self.check.unwrap_or_default(),
            without_state: self.without_state,
            has_further_lines,
            all_services: self.all_services,
        };
        follow(
            context
                .client
                .post(TARGETS)
                .body(serde_json::to_value(target)?),
        )
        .await
    }
}

impl PasswordArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let wanted = self.password.read_or_create()?.new_password()?;
        self.password
            .confirm_saved("the password was not changed")?;
        let request = context
            .client
            .post(format!("{}/password", path(&self.name)));
        follow(request.body(serde_json::to_value(wanted)?)).await
    }
}
