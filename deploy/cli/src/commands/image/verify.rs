//! The command `image verify`.

use std::collections::BTreeMap;

use clap::Args;
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::CONFIG_HEADER;
use shoal_cli_client::image_name::Name;
use shoal_cli_client::look::Look as _;

use super::progress::{self, To};

/// Check images for damage, and repair them
///
/// Compares all files of the images with their digests. Damaged files are restored from other copies on
/// the node, from the image's registry, or from other nodes of the cluster.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image verify
  shoal image verify web:1")]
pub(crate) struct VerifyArgs {
    /// Image names or IDs (default: all images)
    #[arg(value_name = "IMAGE")]
    images: Vec<String>,
}

impl VerifyArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut request = context
            .client
            .post("/images/verify")
            .header(CONFIG_HEADER, logins(context).await?);
        for image in &self.images {
            request = request.query("names", image);
        }
        progress::follow(request.send().await?, To::Stdout).await
    }
}

/// Returns the header with the credentials for the registries of all images.
async fn logins(context: &Context) -> anyhow::Result<String> {
    let images = context.client.fetch("/images/json".to_owned()).await?;
    let mut repositories = BTreeMap::new();
    for image in images.items("") {
        for reference in image.items("RepoDigests") {
            let repository = Name::parse(reference.as_str().unwrap_or_default()).repository;
            let registry = repository.split('/').next().unwrap_or_default();
            repositories.insert(registry, repository);
        }
    }
    let mut logins = Vec::new();
    for repository in repositories.into_values() {
        logins.push(context.logins.for_image(repository).await);
    }
    Ok(shoal_cli_client::credentials::header(&logins))
}
