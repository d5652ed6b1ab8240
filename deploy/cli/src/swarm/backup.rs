//! The commands `swarm backup` and `swarm restore`.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use shoal_api_types::{CheckedBackup, NeededImage};

use crate::archive_file::{Keep, save_to};
use crate::context::Context;
use crate::exit::fail;
use crate::image::content;
use crate::output;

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

        // The backup is complete even if the daemon is too old for this question.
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
former manager; other nodes join again.

Example:
  shoal swarm restore --passphrase-file key.txt swarm.backup
  shoal swarm restore --check --passphrase-file key.txt swarm.backup"
)]
pub(super) struct RestoreArgs {
    /// File with the passphrase
    #[arg(long, value_name = "FILE")]
    passphrase_file: PathBuf,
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
    #[arg(value_name = "FILE|-")]
    file: String,
}

impl RestoreArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let file = (self.file != "-").then(|| Path::new(&self.file));
        let request = context
            .client
            .post("/swarm/restore")
            .header(PASSPHRASE, passphrase(&self.passphrase_file)?)
            .query_if("check", self.check)
            .query_if("force", self.force)
            .query("advertiseAddr", &self.advertise_addr)
            .query("listenAddr", &self.listen_addr)
            .query("dataPathAddr", &self.data_path_addr);
        let request = request.tar(content(file).await?);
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

        // The backup may bring back a key that the operator no longer has.
        match super::unlock_key(context).await?.as_str() {
            "" => Ok(()),
            key => super::print_unlock(key),
        }
    }
}

/// Reads a passphrase, which is the first line of the file. Returns it in base64.
fn passphrase(file: &Path) -> anyhow::Result<String> {
    let unusable = || format!("cannot use the passphrase file {}", file.display());
    let content = std::fs::read(file).with_context(unusable)?;
    let line = shoal_proto::text::passphrase(&content)
        .map_err(|reason| fail(1, format!("{}: {reason}", unusable())))?;
    Ok(STANDARD.encode(line))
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
