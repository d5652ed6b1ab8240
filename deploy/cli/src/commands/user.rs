//! The `user` command: people and programs that use the cluster with a role.

mod create;
mod sessions;

use clap::{ArgGroup, Args, Subcommand};
use jiff::Timestamp;
use serde_json::json;
use shoal_api_types::{RouteHostsChange, User};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Request, escape};
use shoal_render::listing::{Listing, Row, row};
use shoal_render::{human, output};

use crate::commands::each;

const ROUTE: &str = "/shoal/v1/users";

const LISTING: Listing = Listing {
    headers: &[
        ("Name", "NAME"),
        ("Role", "ROLE"),
        ("Stacks", "STACKS"),
        ("RouteHosts", "ROUTE HOSTS"),
        ("Expires", "EXPIRES"),
        ("CreatedAt", "CREATED AT"),
        ("ExpiresAt", "EXPIRES AT"),
    ],
    table: "{{.Name}}\t{{.Role}}\t{{.Stacks}}\t{{.RouteHosts}}\t{{.Expires}}",
    quiet: "{{.Name}}",
};

/// Manage users: people and programs with a role
#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    Create(create::CreateArgs),
    Link(sessions::LinkArgs),
    /// List users
    #[command(alias = "list", after_help = "Example:\n  shoal user ls")]
    Ls {
        /// Format output: table, json, or a Go template
        #[arg(long)]
        format: Option<String>,
        /// Only display names
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove one or more users, and close their connections
    #[command(alias = "remove", after_help = "Example:\n  shoal user rm ci")]
    Rm {
        /// Names of users
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    Sessions(sessions::ListArgs),
    SignOut(sessions::SignOutArgs),
    /// Change the hosts that a deployer may route
    #[command(
        group = ArgGroup::new("change").required(true).multiple(true),
        after_help = "Existing routes stay when their host is withdrawn.

Example:
  shoal user update --route-host-add '*.shop.example.com' --route-host-rm old.example.com ci"
    )]
    Update {
        /// Grant a host, or all hosts below *.DOMAIN
        #[arg(long, value_name = "HOST", value_delimiter = ',', group = "change")]
        route_host_add: Vec<String>,
        /// Withdraw a granted host or *.DOMAIN
        #[arg(long, value_name = "HOST", value_delimiter = ',', group = "change")]
        route_host_rm: Vec<String>,
        /// Name of the user
        name: String,
    },
}

impl UserArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            UserCommand::Create(args) => args.run(context).await,
            UserCommand::Link(args) => args.run(context).await,
            UserCommand::Sessions(args) => args.run(context).await,
            UserCommand::SignOut(args) => args.run(context).await,
            UserCommand::Ls { format, quiet } => {
                let users: Vec<User> = context.client.get(ROUTE).decode().await?;
                let rows = users.into_iter().map(|user| user_row(user, context.now()));
                let rows = rows.collect::<anyhow::Result<_>>()?;
                LISTING.print(format.as_deref(), quiet, rows)
            }
            UserCommand::Rm { names } => {
                each::in_turn(&names, &|name| removal(context, name)).await
            }
            UserCommand::Update {
                route_host_add: add,
                route_host_rm: remove,
                name,
            } => {
                let path = format!("{ROUTE}/{}/route-hosts", escape(&name));
                let change = json!(RouteHostsChange { add, remove });
                context.client.post(path).body(change).done().await?;
                output::line(name)
            }
        }
    }
}

fn removal<'a>(context: &'a Context, name: &str) -> Request<'a> {
    context.client.delete(format!("{ROUTE}/{}", escape(name)))
}

fn user_row(user: User, now: Timestamp) -> anyhow::Result<Row> {
    Ok(row([
        ("Name", user.name),
        ("Role", user.role),
        ("Stacks", Vec::from_iter(user.stacks).join(",")),
        ("RouteHosts", Vec::from_iter(user.route_hosts).join(",")),
        ("Expires", human::expiry(user.expires_at.parse()?, now)),
        ("CreatedAt", user.created_at),
        ("ExpiresAt", user.expires_at),
    ]))
}
