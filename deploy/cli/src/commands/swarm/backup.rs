//! The commands `swarm backup` and `swarm restore`.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use shoal_api_types::{CheckedBackup, NeededImage};
use shoal_cli_client::Request;
use shoal_cli_client::context::Context;
use shoal_render::output;

use super::site::{self, SiteFlags};
use crate::commands::archive_file::{Keep, save_to};
use crate::commands::backup::password::PasswordFile;
use crate::commands::image::content;

/// The header with the passphrase, see the routes of the API.
const PASSPHRASE: &str = "x-shoal-passphrase";

/// Save the state of the swarm
#[derive(Debug, Args)]
#[command(
    after_help = "The backup contains services, networks, secrets, configs, nodes and the keys of the swarm. It is
encrypted with the first line of the passphrase file. It contains no images: the command names
those that are in no registry.

Example:
  shoal swarm backup --passphrase-file key.txt swarm.backup"
)]
pub(super) struct BackupArgs {
    /// File with the passphrase; with autolock, the default is the unlock key
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// File for the backup, or - for STDOUT
    #[arg(value_name = "FILE|-", default_value = "-", hide_default_value = true)]
    file: String,
}

impl BackupArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let passphrase = self
            .passphrase_file
            .as_deref()
            .map(passphrase)
            .transpose()?;
        let request = context
            .client
            .post("/swarm/backup")
            .header(PASSPHRASE, passphrase);
        let file = (self.file != "-").then(|| Path::new(&self.file));
        save_to(request, file, "back up", Keep::Synced).await?;

        let swarm = context.swarm().await;
        if swarm.is_ok_and(|swarm| swarm.info.root_rotation_in_progress) {
            output::note(
                "The root certificate is being rotated. Make another backup when the rotation has ended.",
            );
        }

        // The backup is complete even if this question fails.
        match context.client.get("/shoal/v1/images").list().await {
            Ok(images) => name_images(&images),
            Err(error) => output::note(format!(
                "Cannot name the images that a restore needs: {error}"
            )),
        }
        Ok(())
    }
}

/// Prints the images that a restore needs. Standard output may carry the backup, so the list goes to standard error.
fn name_images(images: &[NeededImage]) {
    if images.is_empty() {
        return;
    }
    output::note(
        "A restore needs these images, which are neither in the backup nor in a registry. Save them with `shoal save`:",
    );
    for image in images {
        let services = image.services.join(", ");
        let nodes = match image.nodes.as_slice() {
            [] => "no confirmed copy".to_owned(),
            nodes => format!("on {}", nodes.join(", ")),
        };
        output::note(format!("  {} (for {services}; {nodes})", image.image));
    }
}

/// Start the swarm again from a backup
#[derive(Debug, Args)]
#[command(
    after_help = "This node becomes the only manager. Nodes of the swarm connect to it if it has the address of a
former manager; other nodes join again. 'shoal machine add --restore' brings a site back through ssh.

Example:
  shoal swarm restore --passphrase-file key.txt swarm.backup
  shoal swarm restore --check --passphrase-file key.txt swarm.backup
  shoal swarm restore --password-file backup.key --keys-file s3.env --target s3:https://s3.example.com/shop"
)]
pub(super) struct RestoreArgs {
    /// File with the passphrase, or with the password of the target
    #[arg(
        long,
        visible_alias = "password-file",
        value_name = "FILE",
        required_unless_present = "confirm"
    )]
    passphrase_file: Option<PathBuf>,
    /// Restore the whole site from this backup target: s3:https://SERVER/BUCKET, or a folder on this node
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["file", "check", "force"])]
    target: Option<String>,
    #[command(flatten)]
    site: SiteFlags,
    /// Tell a cluster that was restored from a target that it is no rehearsal
    #[arg(long, conflicts_with_all = ["file", "check", "target"])]
    confirm: bool,
    /// Only check that the backup is complete
    #[arg(long)]
    check: bool,
    /// Replace the swarm even if its managers still run
    #[arg(short, long)]
    force: bool,
    /// Advertised address (format: <ip|interface>[:port])
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    advertise_addr: String,
    /// Listen address (format: <ip|interface>[:port])
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:2377")]
    listen_addr: String,
    /// Address or interface to use for data path traffic (format: <ip|interface>)
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    data_path_addr: String,
    /// Backup, or - for STDIN
    #[arg(value_name = "FILE|-", required_unless_present_any = ["target", "confirm"])]
    file: Option<String>,
}

impl RestoreArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let Some(passphrase_file) = self.passphrase_file.as_deref().filter(|_| !self.confirm)
        else {
            let request = context.client.post("/shoal/v1/site/confirm");
            request.query_if("force", self.force).done().await?;
            return output::line("The cluster is confirmed. Its jobs and backups run again.");
        };
        match &self.target {
            Some(location) => self.restore_site(context, location, passphrase_file).await,
            None => self.restore_file(context, passphrase_file).await,
        }
    }

    fn with_addresses<'a>(&self, request: Request<'a>) -> Request<'a> {
        request
            .query("advertiseAddr", &self.advertise_addr)
            .query("listenAddr", &self.listen_addr)
            .query("dataPathAddr", &self.data_path_addr)
    }

    async fn restore_site(
        &self,
        context: &Context,
        location: &str,
        password_file: &Path,
    ) -> anyhow::Result<()> {
        let site = self.site.read(location, password_file)?;
        site.restore(context, |request| self.with_addresses(request))
            .await?;

        let swarm = context.swarm().await?;
        super::token::print_join_command(context, "worker", &swarm.join_tokens.worker).await?;
        site::advise(context).await
    }

    async fn restore_file(&self, context: &Context, passphrase_file: &Path) -> anyhow::Result<()> {
        let file = self
            .file
            .as_deref()
            .filter(|file| *file != "-")
            .map(Path::new);
        let request = context
            .client
            .post("/swarm/restore")
            .header(PASSPHRASE, passphrase(passphrase_file)?)
            .query_if("check", self.check)
            .query_if("force", self.force);
        let request = self.with_addresses(request).tar(content(file).await?);
        if self.check {
            let backup: CheckedBackup = request.decode().await?;
            name_images(&backup.images);
            return output::line(format!(
                "The backup of swarm {} from {} is complete.",
                backup.cluster, backup.created_at
            ));
        }

        let node: String = request.decode().await?;
        output::line(format!(
            "Swarm restored: current node ({node}) is now its only manager."
        ))?;
        output::note(
            "The join tokens of the backup may be valid again, even if you have rotated them since. To replace them, run \
             `shoal swarm join-token --rotate worker` and `shoal swarm join-token --rotate manager`. Removed users may \
             be back, too: check `shoal user ls`.",
        );

        print_unlock_key(context).await
    }
}

/// The backup may bring back a key that the operator no longer has.
pub(super) async fn print_unlock_key(context: &Context) -> anyhow::Result<()> {
    match context.unlock_key().await?.as_str() {
        "" => Ok(()),
        key => super::print_unlock(key),
    }
}

/// Reads a passphrase, which is the first line of the file. Returns it in base64.
fn passphrase(file: &Path) -> anyhow::Result<String> {
    Ok(STANDARD.encode(PasswordFile::read(file)?.password().reveal()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_is_the_passphrase() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        std::fs::write(&file, "correct horse \r\nnot this\n").unwrap();
        assert_eq!(
            passphrase(&file).unwrap(),
            STANDARD.encode("correct horse ")
        );
        std::fs::write(&file, "\n").unwrap();
        assert!(passphrase(&file).is_err());
        assert!(passphrase(&folder.path().join("missing")).is_err());
    }
}
