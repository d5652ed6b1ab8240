//! The commands `image ls` and `images`.

use anyhow::bail;
use clap::Args;
use jiff::Timestamp;
use serde_json::Value;
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_render::human;
use shoal_render::listing::{Listing, Row, row};

use super::tree;

const LISTING: Listing = Listing {
    headers: &[
        ("Repository", "REPOSITORY"),
        ("Tag", "TAG"),
        ("Digest", "DIGEST"),
        ("ID", "IMAGE ID"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("Size", "SIZE"),
        ("Containers", "CONTAINERS"),
    ],
    table: "{{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}",
    quiet: "{{.ID}}",
};

const WITH_DIGESTS: Listing = Listing {
    table: "{{.Repository}}\t{{.Tag}}\t{{.Digest}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}",
    ..LISTING
};

/// List images
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal images --format '{{.Repository}}:{{.Tag}} {{.Size}}'")]
pub(crate) struct ListArgs {
    /// Show all images (default hides intermediate images)
    #[arg(short, long)]
    all: bool,
    /// Show digests
    #[arg(long)]
    digests: bool,
    /// Filter output (e.g., dangling=true)
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only show image IDs
    #[arg(short, long)]
    quiet: bool,
    /// List multi-platform images as a tree
    #[arg(long)]
    tree: bool,
    /// Show only images with this name
    #[arg(value_name = "REPOSITORY[:TAG]")]
    reference: Option<String>,
}

impl ListArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut filters = Filters::parse(&self.filter)?;
        if let Some(reference) = &self.reference {
            filters.add("reference", reference);
        }

        if self.tree {
            self.check_tree()?;
            return tree::print(context, self.all, &filters).await;
        }

        let images = context
            .client
            .get("/images/json")
            .query_if("all", self.all)
            .filters(&filters)
            .json()
            .await?;
        let mut rows = Vec::new();
        for image in images.items("") {
            rows.extend(image_rows(image, self.no_trunc, self.quiet, context.now()));
        }

        if self.digests { WITH_DIGESTS } else { LISTING }.print(
            self.format.as_deref(),
            self.quiet,
            rows,
        )
    }

    /// Fails if a flag was given that has no effect on the tree.
    fn check_tree(&self) -> anyhow::Result<()> {
        let conflicts = [
            ("--quiet", self.quiet),
            ("--no-trunc", self.no_trunc),
            ("--digests", self.digests),
            ("--format", self.format.is_some()),
        ];
        match conflicts.into_iter().find(|(_, given)| *given) {
            Some((flag, _)) => bail!("{flag} is not supported with --tree"),
            None => Ok(()),
        }
    }
}

/// Returns one table row for each name of an image, or only the first row if `once` is true. An
/// image without a name has one row with `<none>`.
pub(crate) fn image_rows(image: &Value, no_trunc: bool, once: bool, now: Timestamp) -> Vec<Row> {
    let id = image.text("Id");
    let one = |repository: &str, tag: &str, digest: &str| {
        row([
            ("Repository", repository.to_owned()),
            ("Tag", tag.to_owned()),
            ("Digest", digest.to_owned()),
            ("ID", human::listed_id(id, no_trunc)),
            ("CreatedSince", human::ago(image.number("Created"), now)),
            ("CreatedAt", human::local_time(image.number("Created"))),
            ("Size", human::decimal_size3(image.number("Size"))),
            (
                "Containers",
                if image.number("Containers") < 0 {
                    "N/A".to_owned()
                } else {
                    image.number("Containers").to_string()
                },
            ),
        ])
    };

    let digests = image.texts("RepoDigests");
    let digest_of = |repository: &str| {
        let of = |entry: &String| {
            entry
                .split_once('@')
                .filter(|(name, _)| *name == repository)
                .map(|(_, digest)| digest.to_owned())
        };
        digests
            .iter()
            .find_map(of)
            .unwrap_or_else(|| "<none>".to_owned())
    };

    let tags: Vec<String> = image
        .texts("RepoTags")
        .into_iter()
        .filter(|tag| tag != "<none>:<none>")
        .collect();
    let mut rows: Vec<Row> = Vec::new();
    for name in &tags {
        let (repository, tag) = super::split_name(name);
        rows.push(one(repository, tag, &digest_of(repository)));
    }

    if rows.is_empty() {
        let digest = digests.first().and_then(|entry| entry.split_once('@'));
        let (repository, digest) = digest
            .filter(|(name, _)| *name != "<none>")
            .unwrap_or(("<none>", "<none>"));
        rows.push(one(repository, "<none>", digest));
    }

    rows.truncate(if once { 1 } else { usize::MAX });
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_reads_as_dockers() {
        let now = Timestamp::from_second(100_000).unwrap();
        let image = json!({"Id": "sha256:0123456789abcdef", "RepoTags": ["web:1", "web:latest"], "RepoDigests": [], "Created": 92_800, "Size": 4_261_502});
        let bare = json!({"Id": "sha256:fedcba9876543210", "RepoTags": null, "Created": 92_800, "Size": 1_000});
        let rows = [
            image_rows(&image, false, false, now),
            image_rows(&bare, false, false, now),
        ]
        .concat();
        assert_eq!(
            LISTING.render(None, false, rows).unwrap(),
            "REPOSITORY   TAG       IMAGE ID       CREATED       SIZE\n\
             web          1         0123456789ab   2 hours ago   4.26MB\n\
             web          latest    0123456789ab   2 hours ago   4.26MB\n\
             <none>       <none>    fedcba987654   2 hours ago   1kB\n"
        );
    }
}
