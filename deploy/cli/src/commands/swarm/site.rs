//! Founds a cluster from the state in a backup target, for `swarm restore` and `machine add`.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::Args;
use shoal_api_types::BackupAccess;
use shoal_cli_client::context::Context;
use shoal_cli_client::{Request, escape, is_not_found};
use shoal_proto::time::Timestamp;
use shoal_render::output;

use crate::commands::backup::access::AccessFlags;
use crate::commands::backup::events::follow;
use crate::commands::backup::password::PasswordFile;
use crate::commands::backup::until;
use crate::commands::image::pull::pull_for_use;

/// Flags that select a state. The command has to have an argument with the id `target`.
#[derive(Debug, Args)]
pub(crate) struct SiteFlags {
    #[command(flatten)]
    access: AccessFlags,
    /// Take the target's last state up to this time
    #[arg(long, value_name = "TIME", requires = "target")]
    at: Option<String>,
    /// File with the password that the target had at the time of that state
    #[arg(long, value_name = "FILE", requires = "target")]
    former_password_file: Option<PathBuf>,
}

impl SiteFlags {
    /// Reads the files on the client's machine, and sends no request.
    pub(crate) fn read(&self, location: &str, password_file: &Path) -> anyhow::Result<Site> {
        let password = PasswordFile::read(password_file)?.password();
        let mut access = self.access.read(location, password)?;
        if let Some(file) = &self.former_password_file {
            access.former_password = PasswordFile::read(file)?.password();
        }

        let until = until(self.at.as_deref())?;
        Ok(Site { access, until })
    }
}

/// A state in a backup target.
#[derive(Debug, Clone)]
pub(crate) struct Site {
    access: BackupAccess,
    /// `None` selects the newest state.
    until: Option<Timestamp>,
}

impl Site {
    /// Makes a daemon that is in no cluster the only manager. `with_addresses` adds those of the node to the request.
    pub(crate) async fn restore<'a>(
        &self,
        context: &'a Context,
        with_addresses: impl FnOnce(Request<'a>) -> Request<'a>,
    ) -> anyhow::Result<()> {
        let image = &self.access.image;
        let inspection = context
            .client
            .get(format!("/images/{}/json", escape(image)));
        if inspection.done().await.as_ref().is_err_and(is_not_found) {
            // An error with an exit code would be printed without its context.
            pull_for_use(context, image).await.map_err(|error| {
                anyhow!("cannot pull the image with restic, which --image names: {error:#}")
            })?;
        }

        let request = with_addresses(context.client.post("/shoal/v1/site/restore"))
            .query_some("at", self.until)
            .body(serde_json::to_value(&self.access)?);
        follow(request).await?;
        output::note(
            "WARNING: The restored services hold the real secrets, and can reach the real mail servers, payment \
             services and databases. Rehearse only on machines that cannot.",
        );
        Ok(())
    }
}

/// Prints the steps that remain after a restore.
pub(crate) async fn advise(context: &Context) -> anyhow::Result<()> {
    output::line(
        "When all machines have joined, bring the volumes back with `shoal backup restore --all`.\n\
         Unless this is a rehearsal, finish with `shoal swarm restore --confirm`.",
    )?;
    super::backup::print_unlock_key(context).await
}
