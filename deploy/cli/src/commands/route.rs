//! The `route` command: the hosts that the cluster serves, and their certificates.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use shoal_api_types::{LocalAuthority, RouteCertificate, RouteEntry, RouteList};
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_render::human::{self, printable};
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

use crate::commands::each;

const PATH: &str = "/shoal/v1/routes";

const LISTING: Listing = Listing {
    headers: &[
        ("Route", "ROUTE"),
        ("Host", "HOST"),
        ("Path", "PATH"),
        ("Service", "SERVICE"),
        ("Target", "TARGET"),
        ("Port", "PORT"),
        ("RedirectsTo", "REDIRECTS TO"),
        ("Tasks", "TASKS"),
        ("Certificate", "CERTIFICATE"),
        ("Issuer", "ISSUER"),
        ("Expires", "EXPIRES"),
        ("ExpiresAt", "EXPIRES AT"),
        ("RenewsAt", "RENEWS AT"),
        ("Message", "MESSAGE"),
        ("Guard", "GUARD"),
    ],
    table: "{{.Route}}\t{{.Service}}\t{{.Target}}\t{{.Tasks}}\t{{.Certificate}}\t{{.Expires}}\t\
            {{.Guard}}",
    quiet: "{{.Route}}",
};

/// Show the HTTPS routes of services, and their certificates
#[derive(Debug, Args)]
#[command(after_help = "A route is a setting of its service. Example:
  shoal service create --name web --route shop.example.com:8080 web:1
  shoal service update --route-add shop.example.com/api:8081 web")]
pub(crate) struct RouteArgs {
    #[command(subcommand)]
    command: RouteCommand,
}

#[derive(Debug, Subcommand)]
enum RouteCommand {
    /// Print the root certificate for hosts below .localhost, .test and .internal
    #[command(after_help = "Example:
  shoal route ca > root.pem
  curl --cacert root.pem https://web.localhost")]
    Ca,
    /// List routes with their tasks and certificates
    #[command(alias = "list", after_help = "Example:\n  shoal route ls")]
    Ls {
        /// Format output: table, json, or a Go template
        #[arg(long)]
        format: Option<String>,
        /// Only display URLs
        #[arg(short, long)]
        quiet: bool,
    },
    /// Order a certificate again at once, after the cause of a failure is removed
    #[command(
        after_help = "Let's Encrypt allows five failed attempts for a host in an hour.

Example:
  shoal route retry shop.example.com"
    )]
    Retry {
        /// Hosts of routes
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
    },
}

impl RouteArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            RouteCommand::Ca => {
                let root: LocalAuthority =
                    context.client.get(format!("{PATH}/ca")).decode().await?;
                output::exact_text(root.certificate)
            }
            RouteCommand::Ls { format, quiet } => list(context, format.as_deref(), quiet).await,
            RouteCommand::Retry { hosts } => {
                let path = |host: &str| format!("{PATH}/{}/retry", escape(host));
                each::in_turn(&hosts, &|host| context.client.post(path(host))).await
            }
        }
    }
}

async fn list(context: &Context, format: Option<&str>, quiet: bool) -> anyhow::Result<()> {
    let list: RouteList = context.client.get(PATH).decode().await?;
    let rows = list
        .routes
        .iter()
        .map(|route| route_row(route, context.now()));
    LISTING.print(format, quiet, rows.collect::<anyhow::Result<_>>()?)?;

    let notes = notes(&list.routes);
    if !quiet && format.is_none_or(|format| format == "table") && !notes.is_empty() {
        output::note(format!("\n{}", notes.join("\n")));
    }
    output::warnings(&Vec::from_iter(
        list.warnings.iter().map(|text| printable(text)),
    ));
    Ok(())
}

fn route_row(route: &RouteEntry, now: Timestamp) -> anyhow::Result<Row> {
    let certificate = route
        .certificate
        .clone()
        .unwrap_or_else(|| RouteCertificate {
            state: "none".to_owned(),
            ..RouteCertificate::default()
        });
    let expires = match &certificate.expires_at {
        Some(time) => human::expiry(time.parse()?, now),
        None => String::new(),
    };
    let target = match route.redirects_to.as_str() {
        "" => format!("port {}", route.port),
        host => format!("redirect to {host}"),
    };

    Ok(row([
        ("Route", route.url.clone()),
        ("Host", route.host.clone()),
        ("Path", route.path.clone()),
        ("Service", route.service.clone()),
        ("Target", target),
        ("Port", route.port.to_string()),
        ("RedirectsTo", route.redirects_to.clone()),
        (
            "Tasks",
            format!("{}/{}", route.running_tasks, route.desired_tasks),
        ),
        ("Certificate", certificate.state),
        ("Issuer", certificate.issuer),
        ("Expires", expires),
        ("ExpiresAt", certificate.expires_at.unwrap_or_default()),
        ("RenewsAt", certificate.renews_at.unwrap_or_default()),
        ("Message", certificate.message),
        ("Guard", route.guard.clone()),
    ]))
}

/// Returns the causes of troubles and the next steps, each once. The message of a certificate names its host.
fn notes(routes: &[RouteEntry]) -> Vec<String> {
    let certificates = routes.iter().filter_map(|route| route.certificate.as_ref());
    let mut notes = BTreeSet::from_iter(certificates.map(|one| printable(&one.message)));
    notes.remove("");

    for route in routes.iter().filter(|route| route.running_tasks == 0) {
        let service = &route.service;
        notes.insert(match route.desired_tasks {
            0 => format!("{service} should run no task, so its requests fail"),
            _ => format!("{service} has no ready task: see `shoal service why {service}`"),
        });
    }
    Vec::from_iter(notes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    fn routes() -> Vec<RouteEntry> {
        let failing = json!({"State": "failing", "Message": "no\u{1b}DNS", "ExpiresAt": "1970-01-04T00:00:00Z"});
        typed(json!([
            {"URL": "https://a.test", "Host": "a.test", "Service": "web", "Port": 80, "RunningTasks": 2, "DesiredTasks": 3, "Certificate": failing},
            {"URL": "https://b.test", "Host": "b.test", "Service": "web", "RedirectsTo": "a.test", "RunningTasks": 2, "DesiredTasks": 3, "Certificate": failing},
            {"URL": "http://c.test/x", "Host": "c.test", "Service": "api", "Port": 81, "Guard": "password", "DesiredTasks": 1},
        ]))
    }

    #[test]
    fn the_table_has_routes_and_redirects() {
        let rows = routes()
            .into_iter()
            .map(|one| route_row(&one, Timestamp::UNIX_EPOCH).unwrap());
        let table = LISTING.render(None, false, rows.collect()).unwrap();
        assert_eq!(
            Vec::from_iter(table.lines().map(str::trim_end)),
            [
                "ROUTE             SERVICE   TARGET               TASKS     CERTIFICATE   EXPIRES     GUARD",
                "https://a.test    web       port 80              2/3       failing       in 3 days",
                "https://b.test    web       redirect to a.test   2/3       failing       in 3 days",
                "http://c.test/x   api       port 81              0/1       none                      password",
            ]
        );
    }

    #[test]
    fn a_cause_is_told_once_and_cannot_command_the_terminal() {
        assert_eq!(
            notes(&routes()),
            [
                "api has no ready task: see `shoal service why api`",
                r"no\u{1b}DNS",
            ]
        );
    }
}
