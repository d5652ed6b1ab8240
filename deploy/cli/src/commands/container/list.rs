//! The `ps` command.

use clap::Args;
use jiff::Timestamp;
use serde_json::Value;
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_render::human;
use shoal_render::listing::{Listing, Row, row, with_labels};

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "CONTAINER ID"),
        ("Image", "IMAGE"),
        ("Command", "COMMAND"),
        ("CreatedAt", "CREATED AT"),
        ("RunningFor", "CREATED"),
        ("Ports", "PORTS"),
        ("State", "STATE"),
        ("Status", "STATUS"),
        ("Size", "SIZE"),
        ("Names", "NAMES"),
        ("Labels", "LABELS"),
        ("Mounts", "MOUNTS"),
        ("LocalVolumes", "LOCAL VOLUMES"),
        ("Networks", "NETWORKS"),
    ],
    table: "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t\
        {{.Names}}",
    quiet: "{{.ID}}",
};

const WITH_SIZE: Listing = Listing {
    table: "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t\
        {{.Names}}\t{{.Size}}",
    ..LISTING
};

/// List containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal ps -a --filter status=exited --format '{{.Names}}: {{.Status}}'")]
pub(crate) struct ListArgs {
    /// Show all containers (default shows just running)
    #[arg(short, long)]
    all: bool,
    /// Filter output (e.g., status=exited or label=a=b)
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Show the last N created containers (includes all states)
    #[arg(
        short = 'n',
        long,
        value_name = "N",
        default_value_t = -1,
        allow_negative_numbers = true,
        hide_default_value = true
    )]
    last: i64,
    /// Show the latest created container (includes all states)
    #[arg(short, long)]
    latest: bool,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display container IDs
    #[arg(short, long)]
    quiet: bool,
    /// Display total file sizes
    #[arg(short, long)]
    size: bool,
}

impl ListArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let last = if self.latest { 1 } else { self.last };
        let size = self.size
            || self
                .format
                .as_deref()
                .is_some_and(|format| format.contains(".Size"));
        let request = context
            .client
            .get("/containers/json")
            .query_if("all", self.all)
            .query_if("size", size);
        let request = request
            .query_some("limit", (last > 0).then_some(last))
            .filters(&Filters::parse(&self.filter)?);
        let containers = request.json().await?;
        let rows = containers
            .items("")
            .iter()
            .map(|container| container_row(container, self.no_trunc, context.now()))
            .collect();
        if self.size { WITH_SIZE } else { LISTING }.print(self.format.as_deref(), self.quiet, rows)
    }
}

/// Returns the table row of a container.
pub(crate) fn container_row(container: &Value, no_trunc: bool, now: Timestamp) -> Row {
    let id = container.text("Id");
    let image = match container.text("Image") {
        "" => "<no image>",
        image if no_trunc => image,
        image if image.starts_with("sha256:") => human::short_id(image),
        image => image.split("@sha256:").next().unwrap_or(image),
    };

    let command = human::listed_text(container.text("Command"), 20, no_trunc);
    let names = container.texts("Names");
    let own_name =
        |name: &&String| no_trunc || name.trim_start_matches('/').split('/').count() == 1;
    let names: Vec<&str> = names
        .iter()
        .filter(own_name)
        .map(|name| name.trim_start_matches('/'))
        .collect();
    let mounts: Vec<String> = container
        .items("Mounts")
        .iter()
        .map(|mount| match mount.text("Name") {
            "" => mount.text("Source"),
            name => name,
        })
        .map(|name| human::listed_text(name, 15, no_trunc))
        .collect();
    let local = container
        .items("Mounts")
        .iter()
        .filter(|mount| mount.text("Driver") == "local")
        .count();
    let size = match (container.number("SizeRw"), container.number("SizeRootFs")) {
        (own, 0) => human::decimal_size3(own),
        (own, all) => format!(
            "{} (virtual {})",
            human::decimal_size3(own),
            human::decimal_size3(all)
        ),
    };

    let networks: Vec<&str> = container
        .entries("NetworkSettings.Networks")
        .into_iter()
        .map(|(name, _)| name.as_str())
        .collect();
    let row = row([
        ("ID", human::listed_id(id, no_trunc)),
        ("Image", image.to_owned()),
        ("Command", format!("\"{command}\"")),
        ("CreatedAt", human::local_time(container.number("Created"))),
        ("RunningFor", human::ago(container.number("Created"), now)),
        ("Ports", ports(container.items("Ports"))),
        ("State", container.text("State").to_owned()),
        ("Status", container.text("Status").to_owned()),
        ("Size", size),
        ("Names", names.join(",")),
        ("Mounts", mounts.join(",")),
        ("LocalVolumes", local.to_string()),
        ("Networks", networks.join(",")),
    ]);
    with_labels(row, container.at("Labels"))
}

/// Formats ports as docker does: `0.0.0.0:8080->80/tcp, 90/tcp`. Adjacent ports are joined into
/// ranges.
fn ports(ports: &[Value]) -> String {
    let mut ports = Vec::from_iter(ports.iter().map(|port| Port {
        protocol: port.text("Type"),
        address: port.text("IP"),
        private: port.number("PrivatePort"),
        public: port.number("PublicPort"),
    }));
    ports.sort();
    ports.dedup();

    let mut ranges = Vec::from_iter(ports.chunk_by(Port::is_followed_by));
    ranges.sort_by_key(|range| {
        let first = &range[0];
        let is_ipv6 = first.address.contains(':');
        (first.public == 0, first.private, first.protocol, is_ipv6)
    });
    Vec::from_iter(ranges.into_iter().map(port_range)).join(", ")
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Port<'a> {
    protocol: &'a str,
    address: &'a str,
    private: i64,
    /// Zero if the port is not published.
    public: i64,
}

impl Port<'_> {
    fn is_followed_by(&self, next: &Self) -> bool {
        (next.protocol, next.address) == (self.protocol, self.address)
            && next.private == self.private + 1
            && next.public == self.public + i64::from(self.public != 0)
    }
}

fn port_range(range: &[Port<'_>]) -> String {
    let numbers = |of: fn(&Port<'_>) -> i64| match range {
        [first, .., last] => format!("{}-{}", of(first), of(last)),
        _ => of(&range[0]).to_string(),
    };
    let inside = format!("{}/{}", numbers(|port| port.private), range[0].protocol);
    let outside = numbers(|port| port.public);
    match range[0].address {
        _ if range[0].public == 0 => inside,
        address if address.contains(':') => format!("[{address}]:{outside}->{inside}"),
        address => format!("{address}:{outside}->{inside}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_reads_as_dockers() {
        let container = json!({
            "Id": "0123456789abcdef", "Image": "busybox", "Command": "httpd -f -p 80 -h /www", "Created": 880, "State": "running", "Status": "Up 2 minutes",
            "Names": ["/web"], "Labels": {}, "Ports": [{"IP": "0.0.0.0", "PrivatePort": 80, "PublicPort": 8080, "Type": "tcp"}, {"PrivatePort": 90, "Type": "tcp"}]
        });
        let now = Timestamp::from_second(1_000).unwrap();
        let table = LISTING
            .render(None, false, vec![container_row(&container, false, now)])
            .unwrap();
        assert_eq!(
            table,
            "CONTAINER ID   IMAGE     COMMAND                  CREATED         STATUS         PORTS                          NAMES\n\
             0123456789ab   busybox   \"httpd -f -p 80 -h /…\"   2 minutes ago   Up 2 minutes   0.0.0.0:8080->80/tcp, 90/tcp   web\n"
        );
    }

    #[test]
    fn port_ranges_are_joined() {
        let port = |private: u64, public: u64| json!({"IP": "0.0.0.0", "PrivatePort": private, "PublicPort": public, "Type": "tcp"});
        assert_eq!(
            ports(&[port(81, 8081), port(80, 8080)]),
            "0.0.0.0:8080-8081->80-81/tcp"
        );
        let six = json!({"IP": "::", "PrivatePort": 80, "PublicPort": 8080, "Type": "tcp"});
        assert_eq!(
            ports(&[six, port(80, 8080)]),
            "0.0.0.0:8080->80/tcp, [::]:8080->80/tcp"
        );
    }
}
