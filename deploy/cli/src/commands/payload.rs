//! The commands `secret` and `config`, which manage small files that the cluster stores and mounts
//! into the containers of services.

use std::io::Read as _;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde_json::{Value, json};
use shoal_api_types::{Accepted, Document, Driver, Payload, PayloadSpec};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, escape};
use shoal_render::exit::Failures;
use shoal_render::human::{self, printable, printable_json};
use shoal_render::listing::{Listing, Row, row, with_labels};
use shoal_render::output;

use super::each;
use crate::parse::pair;

const SECRETS: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
    quiet: "{{.ID}}",
};

const CONFIGS: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.CreatedAt}}\t{{.UpdatedAt}}",
    quiet: "{{.ID}}",
};

/// Type of object that a command manages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Secrets. Their content is encrypted, and the API never returns it.
    Secret,
    /// Configs. `config inspect` shows their content.
    Config,
}

impl Kind {
    fn path(self) -> &'static str {
        if self == Self::Secret {
            "secrets"
        } else {
            "configs"
        }
    }
}

/// Manage secrets or configs
#[derive(Debug, Args)]
pub(crate) struct PayloadArgs {
    #[command(subcommand)]
    command: PayloadCommand,
}

#[derive(Debug, Subcommand)]
enum PayloadCommand {
    Create(CreateArgs),
    Inspect(InspectArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
}

/// Create a secret or config from a file or STDIN
#[derive(Debug, Args)]
#[command(after_help = "Example:
  printf 's3cret' | shoal secret create db-password -
  shoal service create --secret db-password web

Containers of the service read the secret at /run/secrets/db-password.")]
struct CreateArgs {
    /// Secret driver
    #[arg(short, long)]
    driver: Option<String>,
    /// Set metadata on the secret or config
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Driver that fills in templates in the content (e.g., golang)
    #[arg(long, value_name = "DRIVER")]
    template_driver: Option<String>,
    /// Name of the secret or config
    name: String,
    /// File with the content, or - for STDIN
    #[arg(value_name = "file|-")]
    file: Option<String>,
}

/// Display detailed information on one or more secrets or configs
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal config inspect --pretty site")]
struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Print the information in a human-friendly format
    #[arg(long)]
    pretty: bool,
    /// Names or IDs
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// List secrets or configs
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal secret ls --filter name=db")]
struct ListArgs {
    /// Filter output (e.g., name=web)
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

/// Remove one or more secrets or configs
#[derive(Debug, Args)]
#[command(
    after_help = "A secret or config cannot be removed while a service uses it.

Example:
  shoal secret rm db-password"
)]
struct RmArgs {
    /// Names or IDs
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

impl PayloadArgs {
    pub(crate) async fn run(self, context: &Context, kind: Kind) -> anyhow::Result<()> {
        match self.command {
            PayloadCommand::Create(args) => args.run(context, kind).await,
            PayloadCommand::Inspect(args) => args.run(context, kind).await,
            PayloadCommand::Ls(args) => args.run(context, kind).await,
            PayloadCommand::Rm(args) => {
                let path = |name: &str| format!("/{}/{}", kind.path(), escape(name));
                each::at_once(&args.names, &|name| context.client.delete(path(name))).await
            }
        }
    }
}

impl CreateArgs {
    async fn run(self, context: &Context, kind: Kind) -> anyhow::Result<()> {
        let mut data = Vec::new();
        match self.file.as_deref() {
            Some("-") => drop(
                std::io::stdin()
                    .lock()
                    .read_to_end(&mut data)
                    .context("cannot read standard input")?,
            ),
            Some(file) => {
                data = std::fs::read(file).with_context(|| format!("error reading from {file}"))?
            }
            None if self.driver.is_some() => {}
            None => anyhow::bail!(
                "either using a secret driver or specifying a file (or - for STDIN) is required"
            ),
        }

        let driver = |name| Driver {
            name,
            ..Driver::default()
        };
        let spec = PayloadSpec {
            name: self.name,
            labels: pair::labels(&self.label),
            data: Some(STANDARD.encode(&data)),
            driver: self.driver.map(|name| json!(driver(name))),
            templating: self.template_driver.map(driver),
        };

        let created: Accepted = context
            .client
            .post(format!("/{}/create", kind.path()))
            .body(json!(spec))
            .decode()
            .await?;
        output::line(created.id)
    }
}

impl InspectArgs {
    async fn run(self, context: &Context, kind: Kind) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        let mut objects = Vec::new();
        for name in &self.names {
            objects.extend(failures.keep(context.object(kind.path(), name).await));
        }
        if self.pretty || self.format.as_deref() == Some("pretty") {
            for object in objects {
                let object = Document::<Payload>::new(printable_json(&object, printable))?;
                output::text(pretty(&object))?;
            }
        } else {
            let format = self.format.as_deref();
            for object in &mut objects {
                decode_for(format.unwrap_or_default(), object)?;
            }
            output::inspected(format, &objects)?;
        }
        failures.finish()
    }
}

/// Gives a template with `printf` the content of a config, as docker does. Other templates get Base64.
fn decode_for(format: &str, object: &mut Value) -> anyhow::Result<()> {
    let wants_content = format.contains("printf")
        && format.contains(".Data")
        && !format.contains("json .Spec.Data");
    if !wants_content {
        return Ok(());
    }

    let config = Document::<Payload>::new(object.clone())?;
    if let Some(data) = content(&config) {
        let Ok(text) = String::from_utf8(data) else {
            anyhow::bail!(
                "the config is no UTF-8 text: use --format '{{{{.Spec.Data}}}}' and base64 -d"
            );
        };
        let mut decoded = Payload::clone(&config);
        decoded.spec.data = Some(text);
        *object = config.json_of(&decoded)?;
    }
    Ok(())
}

/// Returns the content of a config; `None` for a secret.
fn content(object: &Payload) -> Option<Vec<u8>> {
    STANDARD.decode(object.spec.data.as_ref()?).ok()
}

fn pretty(object: &Payload) -> String {
    let mut text = format!("ID:\t\t\t{}\nName:\t\t\t{}\n", object.id, object.spec.name);
    text.push_str("Labels:\n");
    for (key, value) in &object.spec.labels {
        text.push_str(&format!(" - {key}={value}\n"));
    }

    text.push_str(&format!(
        "Created at:\t\t{}\nUpdated at:\t\t{}\n",
        object.meta.created_at, object.meta.updated_at
    ));
    if let Some(data) = content(object)
        && !data.is_empty()
    {
        text.push_str(&format!("Data:\n{}\n", String::from_utf8_lossy(&data)));
    }

    text
}

impl ListArgs {
    async fn run(self, context: &Context, kind: Kind) -> anyhow::Result<()> {
        let mut objects: Vec<Payload> = context
            .client
            .get(format!("/{}", kind.path()))
            .filters(&Filters::parse(&self.filter)?)
            .list()
            .await?;
        objects.sort_by_cached_key(|object| shoal_render::order::natural(&object.spec.name));
        let listing = if kind == Kind::Secret {
            SECRETS
        } else {
            CONFIGS
        };

        let row = |object| payload_row(object, kind, context.now());
        let rows = objects.iter().map(row).collect();
        listing.print(self.format.as_deref(), self.quiet, rows)
    }
}

fn payload_row(object: &Payload, kind: Kind, now: Timestamp) -> Row {
    let ago = |time: &str| format!("{} ago", human::since(time, now));
    let mut row = row([
        ("ID", object.id.clone()),
        ("Name", object.spec.name.clone()),
        ("CreatedAt", ago(&object.meta.created_at)),
        ("UpdatedAt", ago(&object.meta.updated_at)),
    ]);
    if kind == Kind::Secret {
        let driver = object.spec.driver_name().unwrap_or_default();
        row.insert("Driver".to_owned(), driver.into());
    }
    with_labels(row, &json!(object.spec.labels))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printf_gets_the_content_of_a_config() {
        for (format, expected) in [
            (r#"{{printf "%s" .Spec.Data}}"#, "k=v\n"),
            ("{{json .Spec.Data}}", "az12Cg=="),
            ("", "az12Cg=="),
        ] {
            let mut config = serde_json::json!({"Spec": {"Data": "az12Cg=="}});
            decode_for(format, &mut config).unwrap();
            assert_eq!(config["Spec"]["Data"], expected, "{format}");
        }
        let mut binary = serde_json::json!({"Spec": {"Data": "/w=="}});
        assert!(decode_for(r#"{{printf "%s" .Spec.Data}}"#, &mut binary).is_err());
    }
}
