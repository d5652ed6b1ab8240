//! The `network` command.

use std::net::IpAddr;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use ipnet::IpNet;
use serde_json::json;
use shoal_api_types::{
    EndpointIpamConfig, EndpointSettings, Ipam, IpamPool, NetworkConnect, NetworkCreate,
    NetworkCreateResponse, NetworkDisconnect, NetworkReference, NetworkSummary,
};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, escape};
use shoal_render::human::listed_id;
use shoal_render::listing::{Listing, Row, row, with_labels};
use shoal_render::output;

use super::container::lifecycle::PruneArgs;
use super::each;
use crate::parse::flags::Switch as _;
use crate::parse::pair;

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "NETWORK ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("Scope", "SCOPE"),
        ("IPv4", "IPV4"),
        ("IPv6", "IPV6"),
        ("Internal", "INTERNAL"),
        ("CreatedAt", "CREATED AT"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}",
    quiet: "{{.ID}}",
};

/// Manage networks
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal network create -d overlay front
  shoal network connect front web")]
pub(crate) struct NetworkArgs {
    #[command(subcommand)]
    command: NetworkCommand,
}

#[derive(Debug, Subcommand)]
enum NetworkCommand {
    Connect(ConnectArgs),
    Create(Box<CreateArgs>),
    Disconnect(DisconnectArgs),
    Inspect(InspectArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Remove all unused networks
    #[command(after_help = "Example:\n  shoal network prune -f --filter until=24h")]
    Prune(PruneArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
    Update(UpdateArgs),
}

impl NetworkArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            NetworkCommand::Connect(args) => args.run(context).await,
            NetworkCommand::Create(args) => args.run(context).await,
            NetworkCommand::Disconnect(args) => args.run(context).await,
            NetworkCommand::Inspect(args) => args.run(context).await,
            NetworkCommand::Ls(args) => args.run(context).await,
            NetworkCommand::Prune(args) => {
                let warning =
                    "This will remove all custom networks not used by at least one container.";
                args.run(context, "networks", warning, None).await
            }
            NetworkCommand::Rm(args) => args.run(context).await,
            NetworkCommand::Update(args) => args.run(context).await,
        }
    }
}

/// Give an overlay network further addresses, while its tasks keep running
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  shoal network update --subnet-add 10.20.0.0/22 front")]
struct UpdateArgs {
    /// Add an IPv4 subnet; it cannot be removed again
    #[arg(long, required = true, value_name = "CIDR", value_delimiter = ',')]
    subnet_add: Vec<String>,
    /// Add a subnet even if it hides machines that a node reaches
    #[arg(short, long)]
    force: bool,
    /// Network name or ID
    network: String,
}

impl UpdateArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut request = context.client.post(format!(
            "/shoal/v1/networks/{}/subnets",
            escape(&self.network)
        ));
        for subnet in &self.subnet_add {
            request = request.query("subnet", subnet);
        }

        request.query("force", self.force).done().await?;
        output::line(&self.network)
    }
}

/// Create a network
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  shoal network create --subnet 172.30.0.0/16 backend
  shoal network create -d overlay --attachable front")]
struct CreateArgs {
    /// Driver to manage the network
    #[arg(short, long, default_value = "bridge")]
    driver: String,
    /// Enable manual container attachment
    #[arg(long)]
    attachable: bool,
    /// Create swarm routing-mesh network
    #[arg(long)]
    ingress: bool,
    /// Restrict external access to the network
    #[arg(long)]
    internal: bool,
    /// Create a configuration-only network
    #[arg(long)]
    config_only: bool,
    /// The network from which to copy the configuration
    #[arg(long, value_name = "NETWORK")]
    config_from: Option<String>,
    /// Control the network's scope
    #[arg(long)]
    scope: Option<String>,
    /// Subnet in CIDR format that represents a network segment
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    subnet: Vec<String>,
    /// IPv4 or IPv6 gateway for the subnet
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    gateway: Vec<String>,
    /// Allocate container IP addresses from a sub-range
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    ip_range: Vec<String>,
    /// Auxiliary IPv4 or IPv6 addresses used by the network driver
    #[arg(long, value_name = "NAME=IP")]
    aux_address: Vec<String>,
    /// IP address management (IPAM) driver
    #[arg(long, default_value = "default", value_name = "DRIVER")]
    ipam_driver: String,
    /// Set options of the IPAM driver
    #[arg(long, value_name = "KEY=VALUE")]
    ipam_opt: Vec<String>,
    /// Enable or disable IPv4 address assignment
    #[arg(long, true_or_false())]
    ipv4: Option<bool>,
    /// Enable or disable IPv6 address assignment
    #[arg(long, true_or_false())]
    ipv6: Option<bool>,
    /// Set metadata on a network
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Set driver-specific options (e.g., encrypted or com.docker.network.driver.mtu=1400)
    #[arg(short, long = "opt", value_name = "KEY=VALUE")]
    opt: Vec<String>,
    /// Name of the network
    network: String,
}

impl CreateArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let answer: NetworkCreateResponse = context
            .client
            .post("/networks/create")
            .body(json!(self.body()?))
            .decode()
            .await?;
        output::warnings(&[answer.warning]);
        output::line(answer.id)
    }

    fn body(&self) -> anyhow::Result<NetworkCreate> {
        let config_from = self.config_from.clone();
        Ok(NetworkCreate {
            name: self.network.clone(),
            driver: self.driver.clone(),
            check_duplicate: true,
            scope: self.scope.clone().unwrap_or_default(),
            enable_ipv4: self.ipv4,
            enable_ipv6: self.ipv6,
            internal: self.internal,
            attachable: self.attachable,
            ingress: self.ingress,
            config_only: self.config_only,
            config_from: config_from.map(|network| NetworkReference { network }),
            labels: Some(pair::labels(&self.label)),
            options: Some(pair::labels(&self.opt)),
            ipam: Some(Ipam {
                driver: self.ipam_driver.clone(),
                options: Some(pair::labels(&self.ipam_opt)),
                config: Some(self.pools()?),
            }),
        })
    }

    /// Returns the API's address pools, one for each subnet. A range, gateway or auxiliary address
    /// is added to the pool whose subnet contains it.
    fn pools(&self) -> anyhow::Result<Vec<IpamPool>> {
        if self.subnet.is_empty()
            && !(self.gateway.is_empty() && self.ip_range.is_empty() && self.aux_address.is_empty())
        {
            bail!("every ip-range, gateway or aux-address must have a corresponding subnet");
        }

        let mut pools: Vec<(IpNet, IpamPool)> = Vec::new();
        for subnet in &self.subnet {
            let parsed = parse_subnet(subnet)?;
            let overlaps = |other: &IpNet| other.contains(&parsed) || parsed.contains(other);
            if pools.iter().any(|(other, _)| overlaps(other)) {
                bail!("multiple overlapping subnet configuration is not supported");
            }
            let pool = IpamPool {
                subnet: subnet.clone(),
                ..IpamPool::default()
            };
            pools.push((parsed, pool));
        }

        for range in &self.ip_range {
            let pool = pool_of(&mut pools, "iprange", range, range)?;
            set_once(&mut pool.ip_range, "iprange", range)?;
        }

        for gateway in &self.gateway {
            let pool = pool_of(&mut pools, "gateway", gateway, gateway)?;
            set_once(&mut pool.gateway, "gateway", gateway)?;
        }

        for auxiliary in &self.aux_address {
            let (name, address) = auxiliary
                .split_once('=')
                .with_context(|| format!("aux-address '{auxiliary}' must be name=ip"))?;
            let pool = pool_of(&mut pools, "auxiliaryaddresses", auxiliary, address)?;
            let addresses = pool.auxiliary_addresses.get_or_insert_default();
            addresses.insert(name.to_owned(), address.to_owned());
        }

        Ok(pools.into_iter().map(|(_, pool)| pool).collect())
    }
}

/// Returns the pool whose subnet contains `address`. The error names the flag's `kind` and `text`.
fn pool_of<'a>(
    pools: &'a mut [(IpNet, IpamPool)],
    kind: &str,
    text: &str,
    address: &str,
) -> anyhow::Result<&'a mut IpamPool> {
    let address = parse_subnet(address)?;
    pools
        .iter_mut()
        .find_map(|(subnet, pool)| subnet.contains(&address).then_some(pool))
        .with_context(|| format!("no matching subnet for {kind} {text}"))
}

fn set_once(field: &mut String, kind: &str, text: &str) -> anyhow::Result<()> {
    if !field.is_empty() {
        bail!("cannot configure multiple {kind}s ({text}) on the same subnet");
    }
    text.clone_into(field);
    Ok(())
}

/// Parses a subnet. An address without a length stands for itself.
fn parse_subnet(text: &str) -> anyhow::Result<IpNet> {
    let invalid = || format!("invalid CIDR address: {text}");
    let parse = |address: &str| address.parse::<IpAddr>().with_context(invalid);
    let Some((address, length)) = text.split_once('/') else {
        return Ok(parse(text)?.into());
    };
    let address = parse(address)?;
    let length: u32 = length.parse().with_context(invalid)?;
    let subnet = u8::try_from(length).map(|length| IpNet::new(address, length));
    subnet.ok().and_then(Result::ok).with_context(invalid)
}

/// Connect a container to a network
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal network connect --alias db backend postgres1")]
struct ConnectArgs {
    /// Add network-scoped alias for the container
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    alias: Vec<String>,
    /// Driver options for the network
    #[arg(long, value_name = "KEY=VALUE")]
    driver_opt: Vec<String>,
    /// Priority of the network as default gateway: the highest provides it. Accepts positive and
    /// negative values
    #[arg(long, value_name = "N")]
    gw_priority: Option<i64>,
    /// Add a link-local address for the container
    #[arg(long, value_name = "IP")]
    link_local_ip: Vec<String>,
    /// IPv4 address (e.g., 172.30.100.104)
    #[arg(long, value_name = "IP")]
    ip: Option<String>,
    /// IPv6 address (e.g., 2001:db8::33)
    #[arg(long, value_name = "IP")]
    ip6: Option<String>,
    /// Add link to another container
    #[arg(long, value_name = "CONTAINER")]
    link: Vec<String>,
    /// Network name or ID
    network: String,
    /// Container name or ID
    container: String,
}

impl ConnectArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let given = |list: Vec<String>| (!list.is_empty()).then_some(list);
        let addresses = EndpointIpamConfig {
            ipv4_address: self.ip.unwrap_or_default(),
            ipv6_address: self.ip6.unwrap_or_default(),
            link_local_ips: given(self.link_local_ip),
        };
        let endpoint = EndpointSettings {
            gw_priority: self.gw_priority.unwrap_or_default(),
            aliases: given(self.alias),
            links: given(self.link),
            ipam_config: (addresses != EndpointIpamConfig::default()).then_some(addresses),
            driver_opts: given(self.driver_opt).as_deref().map(pair::labels),
            ..EndpointSettings::default()
        };

        let body = NetworkConnect {
            container: self.container,
            endpoint_config: Some(endpoint),
        };
        context
            .client
            .post(format!("/networks/{}/connect", escape(&self.network)))
            .body(json!(body))
            .done()
            .await
    }
}

/// Disconnect a container from a network
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal network disconnect backend web")]
struct DisconnectArgs {
    /// Force the container to disconnect from a network
    #[arg(short, long)]
    force: bool,
    /// Network name or ID
    network: String,
    /// Container name or ID
    container: String,
}

impl DisconnectArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let body = NetworkDisconnect {
            container: self.container,
            force: self.force,
        };
        context
            .client
            .post(format!("/networks/{}/disconnect", escape(&self.network)))
            .body(json!(body))
            .done()
            .await
    }
}

/// Display detailed information on one or more networks
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal network inspect -f '{{range .IPAM.Config}}{{.Subnet}}{{end}}' front")]
struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Verbose output for diagnostics
    #[arg(short, long)]
    verbose: bool,
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
}

impl InspectArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        each::inspect(self.format.as_deref(), &self.networks, &|name| {
            let request = context.client.get(format!("/networks/{}", escape(name)));
            request.query_if("verbose", self.verbose)
        })
        .await
    }
}

/// List networks
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal network ls --filter driver=overlay")]
struct ListArgs {
    /// Filter output (e.g., driver=overlay)
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Do not truncate the output
    #[arg(long)]
    no_trunc: bool,
    /// Only display network IDs
    #[arg(short, long)]
    quiet: bool,
}

impl ListArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut networks: Vec<NetworkSummary> = context
            .client
            .get("/networks")
            .filters(&Filters::parse(&self.filter)?)
            .list()
            .await?;
        networks
            .sort_by_cached_key(|one| (shoal_render::order::natural(&one.name), one.id.clone()));

        let row = |network| network_row(network, self.no_trunc);
        let rows = networks.iter().map(row).collect();
        LISTING.print(self.format.as_deref(), self.quiet, rows)
    }
}

fn network_row(network: &NetworkSummary, no_trunc: bool) -> Row {
    let id = network.id.as_str();
    let row = row([
        ("ID", listed_id(id, no_trunc)),
        ("Name", network.name.clone()),
        ("Driver", network.driver.clone()),
        ("Scope", network.scope.clone()),
        ("IPv4", network.enable_ipv4.unwrap_or(true).to_string()),
        ("IPv6", network.enable_ipv6.to_string()),
        ("Internal", network.internal.to_string()),
        ("CreatedAt", network.created.clone()),
    ]);
    with_labels(row, &json!(network.labels))
}

/// Remove one or more networks
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal network rm front")]
struct RmArgs {
    /// Do not error if the network does not exist
    #[arg(short, long)]
    force: bool,
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
}

impl RmArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let force = self.force;
        each::found(&self.networks, |name| async move {
            match context
                .client
                .delete(format!("/networks/{}", escape(&name)))
                .done()
                .await
            {
                Err(error) if force && shoal_cli_client::is_not_found(&error) => Ok(false),
                result => result.map(|()| true),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::testing::typed;

    #[derive(Parser)]
    struct Create {
        #[command(flatten)]
        args: CreateArgs,
    }

    fn body(words: &[&str]) -> anyhow::Result<NetworkCreate> {
        Create::try_parse_from(std::iter::once("create").chain(words.iter().copied()))
            .unwrap()
            .args
            .body()
    }

    #[test]
    fn bodies() {
        let overlay = body(&[
            "-d",
            "overlay",
            "--attachable",
            "-o",
            "encrypted",
            "--label",
            "a=b",
            "front",
        ])
        .unwrap();
        assert_eq!(
            (overlay.driver.as_str(), overlay.attachable),
            ("overlay", true)
        );
        assert_eq!(json!(overlay.options), json!({"encrypted": ""}));
        assert_eq!(
            json!(overlay.ipam),
            json!({"Driver": "default", "Options": {}, "Config": []})
        );
    }

    #[test]
    fn a_network_of_an_older_dockerd_has_ipv4() {
        let network = typed(json!({"Id": "n", "Labels": null}));
        assert_eq!(network_row(&network, false)["IPv4"], "true");
    }

    #[test]
    fn addresses_go_to_their_subnets() {
        let two = body(&[
            "--subnet",
            "10.1.0.0/16",
            "--subnet",
            "10.2.0.0/16",
            "--gateway",
            "10.2.0.1",
            "--ip-range",
            "10.1.5.0/24",
            "--aux-address",
            "x=10.1.0.9",
            "n",
        ])
        .unwrap();
        assert_eq!(
            json!(two.ipam.unwrap().config),
            json!([{"Subnet": "10.1.0.0/16", "IPRange": "10.1.5.0/24", "AuxiliaryAddresses": {"x": "10.1.0.9"}}, {"Subnet": "10.2.0.0/16", "Gateway": "10.2.0.1"}])
        );
        assert!(body(&["--gateway", "10.0.0.1", "n"]).is_err());
        assert!(body(&["--subnet", "10.1.0.0/16", "--gateway", "10.2.0.1", "n"]).is_err());
        assert!(body(&["--subnet", "10.1.0.0/16", "--subnet", "10.1.1.0/24", "n"]).is_err());
        assert!(body(&["--subnet", "nonsense", "n"]).is_err());
    }
}
