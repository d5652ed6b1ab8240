//! The commands `context ls` and `context inspect`.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};
use shoal_cli_client::contexts::{DEFAULT, Entry};
use shoal_render::exit::Failures;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::{human, output};

use super::{Contexts, warn_of_variable};

const LISTING: Listing = Listing {
    headers: &[
        ("Name", "NAME"),
        ("Description", "DESCRIPTION"),
        ("DockerEndpoint", "DOCKER ENDPOINT"),
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}{{if .Current}} *{{end}}\t{{.Description}}\t{{.DockerEndpoint}}\t{{.Error}}",
    quiet: "{{.Name}}",
};

/// Number of characters that the table shows of an error.
const ERROR_WIDTH: usize = 45;

/// List contexts
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context ls")]
pub(super) struct LsArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only show context names
    #[arg(short, long)]
    quiet: bool,
}

impl LsArgs {
    pub(super) fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        let current = contexts.current()?;
        let mut rows = vec![default_row(&contexts.get(DEFAULT)?)];
        rows.extend(contexts.store.list()?.iter().map(plain_row));
        if !rows.iter().any(|row| is_named(row, &current)) {
            let error = format!("context \"{current}\" does not exist");
            rows.push(context_row(&current, "", "", &error));
        }
        for row in &mut rows {
            let is_current = is_named(row, &current);
            row.insert("Current".to_owned(), is_current.into());
        }
        rows.sort_by_cached_key(|row| {
            row.get("Name")
                .and_then(Value::as_str)
                .map(shoal_render::order::natural)
        });

        LISTING.print(self.format.as_deref(), self.quiet, rows)?;
        warn_of_variable("a context");
        Ok(())
    }
}

fn is_named(row: &Row, name: &str) -> bool {
    row.get("Name").is_some_and(|value| value == name)
}

fn default_row(entry: &Entry) -> Row {
    let description = "Current DOCKER_HOST based configuration";
    context_row(DEFAULT, description, entry.host(), "")
}

fn plain_row(entry: &Entry) -> Row {
    context_row(entry.name(), entry.description(), entry.host(), "")
}

fn context_row(name: &str, description: &str, host: &str, error: &str) -> Row {
    row([
        ("Name", name.to_owned()),
        ("Description", description.to_owned()),
        ("DockerEndpoint", host.to_owned()),
        ("Error", human::ellipsis(error, ERROR_WIDTH)),
    ])
}

/// Display detailed information on one or more contexts
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal context inspect -f '{{.Endpoints.docker.Host}}' prod")]
pub(super) struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Contexts to show; the current one if none is named
    #[arg(value_name = "CONTEXT")]
    names: Vec<String>,
}

impl InspectArgs {
    pub(super) fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        let names = match self.names.is_empty() {
            true => vec![contexts.current()?],
            false => self.names,
        };
        let mut failures = Failures::default();
        let mut objects = Vec::new();
        for name in &names {
            objects.extend(failures.keep(inspected(contexts, name)));
        }
        output::inspected(self.format.as_deref(), &objects)?;
        failures.finish()
    }
}

fn inspected(contexts: &Contexts<'_>, name: &str) -> anyhow::Result<Value> {
    let entry = contexts.get(name)?;
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for file in &entry.files {
        files.entry(&file.endpoint).or_default().push(&file.name);
    }
    let [metadata, tls] = match name {
        DEFAULT => ["<IN MEMORY>".to_owned(), "<IN MEMORY>".to_owned()],
        name => [
            contexts.store.metadata_folder(name),
            contexts.store.tls_folder(name),
        ]
        .map(|path| path.display().to_string()),
    };

    let mut object = entry.metadata.clone();
    shoal_cli_client::look::set(&mut object, "TLSMaterial", json!(files));
    if !entry.managers().is_empty() {
        shoal_cli_client::look::set(&mut object, "Managers", contexts.store.managers(name)?);
    }
    let storage = json!({"MetadataPath": metadata, "TLSPath": tls});
    shoal_cli_client::look::set(&mut object, "Storage", storage);
    Ok(object)
}
