//! The command `user create`. The private key is made here, and the cluster sees only its public half.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::json;
use shoal_api_types::{CreatedUser, UserRequest};
use shoal_cli_client::context::Context;
use shoal_proto::object::UserRole;
use shoal_render::{human, output, terminal};

use crate::commands::archive_file::{ArchiveFile, Keep};
use crate::commands::contexts;
use crate::parse::duration;

/// Create a user, and write a context that shoal and docker can import
#[derive(Debug, Args)]
#[command(
    after_help = "The context holds the only copy of the user's private key.

Example:
  shoal user create ann --role viewer
  shoal user create ci --role deployer --stack shop --route-host shop.example.com --ttl 30d
  docker context import prod ci.dockercontext     on the user's machine"
)]
pub(super) struct CreateArgs {
    /// A viewer reads, a deployer also changes its stacks, and an admin has all rights
    #[arg(long, value_parser = UserRole::ALL.map(<&str>::from))]
    role: String,
    /// Stack that a deployer may change; can be repeated
    #[arg(long, value_name = "NAME")]
    stack: Vec<String>,
    /// Host that a deployer may route, or *.DOMAIN for all below it; can be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    route_host: Vec<String>,
    /// Time after which the user expires (default 365d)
    #[arg(long, value_name = "DURATION", value_parser = duration::with_days)]
    ttl: Option<i64>,
    /// File for the context, or - for standard output (default NAME.dockercontext)
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write no context, for a user who only reads the dashboard
    #[arg(long, conflicts_with = "output")]
    dashboard_only: bool,
    /// Name of the user
    name: String,
}

impl CreateArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let name = self.name;
        let default_path = PathBuf::from(format!("{name}.dockercontext"));
        let path = self.output.unwrap_or(default_path);
        let file = if self.dashboard_only {
            None
        } else {
            open(&path)?
        };
        let is_file = file.is_some();

        let (key, certificate_request) = shoal_kit::identity::generate_request()?;
        let request = UserRequest {
            name: name.clone(),
            role: self.role,
            stacks: self.stack.into_iter().collect(),
            route_hosts: self.route_host.into_iter().collect(),
            dashboard_only: self.dashboard_only,
            ttl: self.ttl,
            certificate_request,
        };
        let request = context.client.post(super::ROUTE).body(json!(request));
        let created: CreatedUser = request.decode().await?;
        if self.dashboard_only {
            let role = created.user.role;
            return output::line(format!(
                "Created {role} {name}. 'shoal user link {name}' prints a link to the dashboard."
            ));
        }

        // Nobody can connect as a user whose key is lost, but the user would still hold the name.
        if let Err(error) = write(file, &created, &key) {
            let state = match super::removal(context, &name).done().await {
                Ok(()) => "the user was not created".to_owned(),
                Err(error) => format!("run 'shoal user rm {name}', which has failed: {error:#}"),
            };
            bail!("cannot write {}: {error:#}; {state}", path.display());
        }

        if is_file {
            let expiry = human::expiry(created.user.expires_at.parse()?, context.now());
            output::line(format!(
                "Created {} {name} for {}. The user expires {expiry}.\n\
                 Keep the file secret. On the user's machine, run with shoal or docker:\n\n    \
                 shoal context import {name} {}\n",
                created.user.role,
                created.host,
                path.display()
            ))?;
        }
        Ok(())
    }
}

/// Opens the file for the context. Returns `None` for standard output.
fn open(path: &Path) -> anyhow::Result<Option<ArchiveFile>> {
    if path == Path::new("-") {
        if terminal::stdout_is_terminal() {
            bail!("cannot write a context to a terminal: redirect the output, or name a file");
        }
        return Ok(None);
    }

    // The file may hold the only key of a user with the same name in another cluster.
    if path
        .metadata()
        .is_ok_and(|file| file.is_file() && file.len() > 0)
    {
        bail!(
            "{} exists: remove it, or name another file with --output",
            path.display()
        );
    }

    let file = ArchiveFile::create(path).map(Some);
    file.with_context(|| format!("cannot write {}", path.display()))
}

fn write(file: Option<ArchiveFile>, created: &CreatedUser, key_pem: &str) -> anyhow::Result<()> {
    let archive = contexts::archive::of_user(created, key_pem)?;

    let Some(mut output) = file else {
        io::stdout().write_all(&archive)?;
        return Ok(io::stdout().flush()?);
    };
    output.file.write_all(&archive)?;
    Ok(output.finish(Keep::Synced)?)
}
