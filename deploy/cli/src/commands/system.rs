//! Commands about a whole daemon: info, version, events, system df, system prune, and inspect for
//! any type of object.

mod df;
mod dial;
mod firewall;
mod info;
mod prune;
mod verbose;

use std::io::Write as _;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::stream::each_document;
use shoal_cli_client::{Filters, escape, is_not_found, status_of};
use shoal_render::exit::{Failures, fail};
use shoal_render::human::printable;
use shoal_render::output;
use shoal_render::user_template::UserTemplate;

use crate::parse::time;

pub(crate) use info::InfoArgs;

/// Show the state and disk usage of a daemon, and remove unused data
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal system df")]
pub(crate) struct SystemArgs {
    #[command(subcommand)]
    command: SystemCommand,
}

#[derive(Debug, Subcommand)]
enum SystemCommand {
    Df(df::DfArgs),
    #[command(hide = true)]
    DialStdio(dial::DialArgs),
    Events(EventsArgs),
    Info(InfoArgs),
    ObeyFirewall(firewall::ObeyFirewallArgs),
    Prune(prune::PruneArgs),
}

impl SystemArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            SystemCommand::Df(args) => args.run(context).await,
            SystemCommand::DialStdio(args) => args.run(context).await,
            SystemCommand::Events(args) => args.run(context).await,
            SystemCommand::Info(args) => args.run(context).await,
            SystemCommand::ObeyFirewall(args) => args.run(context).await,
            SystemCommand::Prune(args) => args.run(context).await,
        }
    }
}

/// Show the Shoal version information
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal version -f '{{.Server.Version}}'")]
pub(crate) struct VersionArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
}

impl VersionArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let server = context.client.fetch("/version").await;
        let api = match &server {
            Ok(_) => context.client.version().await?.to_owned(),
            Err(_) => "1.51".to_owned(),
        };

        let client = json!({
            "Version": env!("CARGO_PKG_VERSION"),
            "ApiVersion": api,
            "Os": std::env::consts::OS,
            "Arch": shoal_proto::syntax::platform::host_architecture(),
            "Context": context.client.endpoint().to_string(),
        });
        let failure = server
            .as_ref()
            .err()
            .map(|error| fail(1, format!("{error:#}")));
        let both = json!({"Client": client, "Server": server.unwrap_or(Value::Null)});
        match self.format.as_deref().filter(|format| !format.is_empty()) {
            Some(format) => output::formatted(format, &both)?,
            None => output::text(version_text(&both))?,
        }

        failure.map_or(Ok(()), Err)
    }
}

fn version_text(both: &Value) -> String {
    let client = both.at("Client");
    let mut text = format!(
        "Client: Shoal\n Version:           {}\n API version:       {}\n OS/Arch:           \
         {}/{}\n Host:              {}\n",
        client.text("Version"),
        client.text("ApiVersion"),
        client.text("Os"),
        client.text("Arch"),
        client.text("Context")
    );
    let server = both.at("Server");
    if server.is_null() {
        return text;
    }

    let platform = if server.text("Platform.Name").is_empty() {
        "Engine"
    } else {
        server.text("Platform.Name")
    };

    text.push_str(&format!("\nServer: {platform}\n"));
    for component in server.items("Components") {
        text.push_str(&format!(
            " {}:\n  {:<17} {}\n",
            component.text("Name"),
            "Version:",
            component.text("Version")
        ));
        if component.text("Name") == "Engine" {
            let minimum = server.text("MinAPIVersion");
            text.push_str(&format!(
                "  {:<17} {} (minimum version {minimum})\n",
                "API version:",
                server.text("ApiVersion")
            ));
            text.push_str(&format!(
                "  {:<17} {}/{}\n",
                "OS/Arch:",
                server.text("Os"),
                server.text("Arch")
            ));
            text.push_str(&format!(
                "  {:<17} {}\n",
                "Kernel:",
                server.text("KernelVersion")
            ));
        }
    }

    if server.items("Components").is_empty() {
        text.push_str(&format!(
            " Version:           {}\n API version:       {}\n",
            server.text("Version"),
            server.text("ApiVersion")
        ));
    }

    text
}

/// Get real-time events from the daemon
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal events --since 10m --filter type=container --filter event=die")]
pub(crate) struct EventsArgs {
    /// Filter output (e.g., type=container)
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Show all events created since timestamp (e.g., 2026-01-02T13:23:37Z) or relative (e.g., 42m)
    #[arg(long)]
    since: Option<String>,
    /// Stream events until this timestamp (e.g., 2026-01-02T13:23:37Z) or relative (e.g., 42m)
    #[arg(long)]
    until: Option<String>,
}

impl EventsArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let instant = |flag: &Option<String>| time::of_flag(flag.as_deref(), context.now());

        let request = context
            .client
            .get("/events")
            .filters(&Filters::parse(&self.filter)?);
        let request = request
            .query_some("since", instant(&self.since)?)
            .query_some("until", instant(&self.until)?);
        let template = match self.format.as_deref() {
            None | Some("") => None,
            Some("json") => Some(UserTemplate::parse("{{json .}}").map_err(anyhow::Error::msg)?),
            Some(format) => Some(UserTemplate::parse(format).map_err(anyhow::Error::msg)?),
        };

        each_document(request.send().await?.into_body(), |event| {
            let text = match &template {
                Some(template) => template.render(&event).map_err(anyhow::Error::msg)?,
                None => event_text(&event),
            };
            output::exact_line(text)?;
            Ok(std::io::stdout().lock().flush()?)
        })
        .await
    }
}

/// Formats an event as docker does: `time type action id (attributes)`.
fn event_text(event: &Value) -> String {
    let nanoseconds = i128::from(event.number("timeNano"));
    let instant = match nanoseconds {
        0 => jiff::Timestamp::from_second(event.number("time")),
        nanoseconds => jiff::Timestamp::from_nanosecond(nanoseconds),
    };

    let zone = jiff::tz::TimeZone::try_system().unwrap_or(jiff::tz::TimeZone::UTC);
    let when = instant
        .map(|instant| {
            instant
                .to_zoned_datetime(zone)
                .strftime("%Y-%m-%dT%H:%M:%S.%9f%:z")
                .to_string()
        })
        .unwrap_or_default();
    let attributes: Vec<String> = event
        .entries("Actor.Attributes")
        .into_iter()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    let attributes = if attributes.is_empty() {
        String::new()
    } else {
        format!(" ({})", attributes.join(", "))
    };

    printable(&format!(
        "{when} {} {} {}{attributes}",
        event.text("Type"),
        event.text("Action"),
        event.text("Actor.ID")
    ))
}

/// Return low-level information on Shoal objects
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal inspect web                  a container, image, network, volume, service, node, …
  shoal inspect --type service web")]
pub(crate) struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Display total file sizes if the type is container
    #[arg(short, long)]
    size: bool,
    /// Only inspect objects of the given type (container, image, network, volume, node, service,
    /// task, secret, config)
    #[arg(
        long = "type",
        value_name = "TYPE",
        value_parser = [
            "container", "image", "network", "volume", "node", "service", "task", "secret", "config"
        ]
    )]
    kind: Option<String>,
    /// Names or IDs
    #[arg(required = true, value_name = "NAME|ID")]
    names: Vec<String>,
}

impl InspectArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        let mut objects = Vec::new();
        for name in &self.names {
            objects.extend(failures.keep(self.find(context, name).await));
        }
        output::inspected(self.format.as_deref(), &objects)?;
        failures.finish()
    }

    async fn find(&self, context: &Context, name: &str) -> anyhow::Result<Value> {
        const KINDS: [&str; 9] = [
            "container",
            "image",
            "network",
            "volume",
            "service",
            "task",
            "node",
            "secret",
            "config",
        ];
        let mut refusal = None;
        for kind in KINDS {
            if self.kind.as_deref().is_some_and(|wanted| wanted != kind) {
                continue;
            }
            let result = match kind {
                "container" => {
                    context
                        .client
                        .get(format!("/containers/{}/json", escape(name)))
                        .query_if("size", self.size)
                        .json()
                        .await
                }
                "image" => super::image::inspect(context, name).await,
                "task" => {
                    let request = context.client.get(format!("/tasks/{}", escape(name)));
                    // A daemon of release 0.5 would show the affinity `follow` as `required`.
                    request.query("former-affinities", 0).json().await
                }
                _ => context.object(&format!("{kind}s"), name).await,
            };
            match result {
                Ok(object) => return Ok(object),
                // Try the next type if there is no object of this type. A daemon that is not a
                // manager answers 503 to requests for objects of the cluster, so 503 also means
                // that there is none.
                Err(error)
                    if self.kind.is_none()
                        && (is_not_found(&error) || status_of(&error) == Some(503)) => {}
                // Only admins see the objects of a node, but the name may be that of a service.
                Err(error) if status_of(&error) == Some(403) => refusal = Some(error),
                Err(error) => return Err(error),
            }
        }

        Err(refusal.unwrap_or_else(|| fail(1, format!("Error: No such object: {name}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_cannot_forge_an_event() {
        let event = json!({"Actor": {"Attributes": {"a": "\n\x1b[2J"}}});
        assert!(event_text(&event).ends_with(r"(a=\n\u{1b}[2J)"));
    }

    #[test]
    fn events_read_as_dockers() {
        let event = json!({"Type": "container", "Action": "die", "Actor": {"ID": "abc", "Attributes": {"exitCode": "1", "name": "web"}}, "timeNano": 1_000_000_000});
        let text = event_text(&event);
        assert!(
            text.ends_with(" container die abc (exitCode=1, name=web)"),
            "{text}"
        );
        assert!(text.starts_with("1970-01-01T"), "{text}");
    }
}
