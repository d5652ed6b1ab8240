//! The command `machine add`.

use std::path::{Path, PathBuf};

use clap::Args;
use futures::future::LocalBoxFuture;
use shoal_cli_client::Scope;
use shoal_cli_client::context::Context;
use shoal_cli_client::ssh::login::Login;
use shoal_fleet::add::{Addition, Addresses, Restore};
use shoal_fleet::release::{Own, Release};
use shoal_fleet::selection;
use shoal_provision::add::Role;

use crate::commands::contexts::warn_of_variable;
use crate::commands::swarm::site::{self, Site, SiteFlags};
use crate::parse::host::HostFlags;
use crate::parse::pair;

const FIRST_CONTEXT: &str = "shoal";

/// Install Shoal on machines, and join them to the cluster or found one
#[derive(Debug, Args)]
#[command(
    after_help = "The machines need systemd, and a login as root or with sudo. Without a cluster, the first one founds
it, the first three become managers, and a new context leads there. Repeat the command to complete an
interrupted run. With --restore, the new cluster is the one that a backup target has saved.

Example:
  shoal machine add root@192.0.2.1 root@192.0.2.2 root@192.0.2.3
  shoal machine add --release target/package --label disk=ssd me@db1
  shoal machine add --new shop --restore /mnt/backups --password-file backup.key root@192.0.2.1"
)]
pub(super) struct AddArgs {
    /// Role of the new nodes (default: worker, but three managers for a new cluster)
    #[arg(long, value_parser = ["manager", "worker"])]
    role: Option<String>,
    /// Label for the nodes
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Install the release at this HTTPS address, or in this folder (default: that of this program)
    #[arg(long, value_name = "ADDRESS|FOLDER")]
    release: Option<PathBuf>,
    /// Found a cluster although one is selected, and give its context this name
    #[arg(long, value_name = "NAME")]
    new: Option<String>,
    #[command(flatten)]
    addresses: AddressFlags,
    #[command(flatten)]
    restore: RestoreFlags,
    /// Logins, or aliases of ssh's configuration
    #[arg(required = true, value_name = "[USER@]HOST[:PORT]", value_parser = Login::parse)]
    logins: Vec<Login>,
}

#[derive(Debug, Args)]
struct AddressFlags {
    /// Interface at which the nodes reach each other, or the address of a single machine (default: the one that
    /// leads to the managers)
    #[arg(
        long,
        value_name = "INTERFACE|IP",
        default_value = "",
        hide_default_value = true
    )]
    advertise_addr: String,
    /// Port of the managers; Docker's swarm on the same machines needs another one
    #[arg(long, default_value_t = 2377, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Port for traffic between containers in a new cluster (default 4789)
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u32).range(1024..=49151))]
    data_path_port: Option<u32>,
}

#[derive(Debug, Args)]
struct RestoreFlags {
    /// Found the cluster from this backup target: s3:https://SERVER/BUCKET, or a folder on the first machine
    #[arg(
        long = "restore",
        value_name = "LOCATION",
        requires = "password_file",
        conflicts_with = "data_path_port"
    )]
    target: Option<String>,
    /// File with the password of the target
    #[arg(long, value_name = "FILE", requires = "target")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    site: SiteFlags,
}

impl AddArgs {
    pub(super) async fn run(self, host: &HostFlags, folder: &Path, own: Own) -> anyhow::Result<()> {
        let release = match &self.release {
            Some(location) => Release::open(location).await?,
            None => Release::own(own)?,
        };
        let site = self.restore.read()?;
        let selected = match self.new.is_some() || site.is_some() {
            true => None,
            false => selection::cluster(host.context(folder, Scope::Cluster)?).await?,
        };
        let is_new = selected.is_none();
        let name = match is_new {
            true => self.new.unwrap_or_else(|| FIRST_CONTEXT.to_owned()),
            false => host.context_name(folder)?,
        };

        let restore = site.map(restorer);
        let addition = Addition {
            logins: &self.logins,
            role: self.role.map(|role| match role.as_str() {
                "manager" => Role::Manager,
                _ => Role::Worker,
            }),
            labels: pair::labels(&self.label),
            release,
            addresses: Addresses {
                advertise_addr: self.addresses.advertise_addr,
                port: self.addresses.port,
                data_path_port: self.addresses.data_path_port,
            },
            restore: restore.as_deref(),
            context: &name,
            folder,
        };
        let cluster = addition.run(selected).await?;

        if is_new {
            warn_of_variable(&format!("\"{name}\""));
        }
        if restore.is_some() {
            site::advise(&cluster).await?;
        }
        Ok(())
    }
}

impl RestoreFlags {
    /// Returns `None` without `--restore`.
    fn read(&self) -> anyhow::Result<Option<Site>> {
        let given = self.target.as_deref().zip(self.password_file.as_deref());
        given
            .map(|(location, file)| self.site.read(location, file))
            .transpose()
    }
}

fn restorer(site: Site) -> Box<Restore<'static>> {
    Box::new(
        move |daemon: &Context, [(first, one), (second, other)]| -> LocalBoxFuture<'_, _> {
            let site = site.clone();
            Box::pin(async move {
                site.restore(daemon, |request| {
                    request.query(first, one).query(second, other)
                })
                .await
            })
        },
    )
}
