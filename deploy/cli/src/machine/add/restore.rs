//! The flags of `machine add` that found the cluster from a backup target.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::Args;
use shoal_doctor::Report;

use crate::context::Context;
use crate::machine::login::Login;
use crate::swarm::site::{Site, SiteFlags};

#[derive(Debug, Args)]
pub(super) struct RestoreFlags {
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

impl RestoreFlags {
    pub(super) const fn is_wanted(&self) -> bool {
        self.target.is_some()
    }

    /// Returns `None` without `--restore`.
    pub(super) fn read(&self, cluster: &Context) -> anyhow::Result<Option<Site>> {
        let given = self.target.as_deref().zip(self.password_file.as_deref());
        given
            .map(|(location, file)| self.site.read(cluster, location, file))
            .transpose()
    }
}

/// Fails unless the cluster that `first` manages comes from a restore and is unconfirmed, as after an interrupted run.
/// Any other cluster may be in use, and the machines would join it in place of the restored one.
pub(super) async fn check_restored(cluster: &Context, first: &Login) -> anyhow::Result<()> {
    let report = cluster.client.get("/shoal/v1/doctor").decode().await;
    let Report { findings, .. } =
        report.with_context(|| format!("cannot examine the cluster of {first}"))?;
    ensure!(
        findings
            .iter()
            .any(|finding| finding.check == "restore-unconfirmed"),
        "{first} manages a cluster, and --restore replaces none: name fresh machines, or give that cluster up with \
         'shoal swarm leave --force' on each of its nodes"
    );
    Ok(())
}
