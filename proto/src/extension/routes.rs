//! Settings of routes, of their certificates, and of the decisions that follow from requests.

use super::row::{Allowed, Extension, Flag, Group};
use crate::network::route::{parse_host, parse_routes};
use crate::spec::autoscale::{Bounds, Target};
use crate::spec::{ClusterSpec, ServiceSpec};
use crate::syntax::boolean;

pub const ACME_AGREE: &str = "shoal.acme-agree";
pub const ACME_DIRECTORY: &str = "shoal.acme-directory";
pub const ACME_EMAIL: &str = "shoal.acme-email";
pub const ACME_EXTERNAL_ACCOUNT: &str = "shoal.acme-external-account";
pub const ACME_ROOT: &str = "shoal.acme-root";
pub const AUTOSCALE: &str = "shoal.autoscale";
pub const AUTOSCALE_TARGET: &str = "shoal.autoscale-target";
pub const ROUTE: &str = "shoal.route";
pub const ROUTE_ACCESS_LOG: &str = "shoal.route-access-log";
pub const ROUTE_ENCRYPTION: &str = "shoal.route-encryption";
pub const ROUTE_FAILURE_SHARE: &str = "shoal.route-failure-share";
pub const ROUTE_FORWARDED_HOST: &str = "shoal.route-forwarded-host";
pub const ROUTE_NODES: &str = "shoal.route-nodes";
pub const ROUTE_PROXY_PROTOCOL: &str = "shoal.route-proxy-protocol";
pub const ROUTE_SHARED_HOSTS: &str = "shoal.route-shared-hosts";
pub const ROUTE_TRUSTED_PROXIES: &str = "shoal.route-trusted-proxies";
pub const UPDATE_PROMOTE: &str = "shoal.update-promote";

const MAX_ITEMS: usize = 256;

pub(super) const SERVICE: Group<ServiceSpec> = Group {
    heading: "Routes",
    rows: &[
        Extension {
            label: ROUTE,
            help: "Serve a host by HTTPS from a port of the tasks (e.g., shop.example.com:8080 or \
                example.com/api:80,strip-prefix; an update replaces all routes, '' removes them)",
            flag: Flag::Commas("[http://]HOST[/PATH]:PORT"),
            values: "a list of [http://]HOST[/PATH]:PORT, each followed by its options",
            default: "none",
            example: "shop.example.com:8080",
            is_secret: false,
            deployer: Allowed::GrantedHosts,
            set: |spec, text| parse_routes(text).ok().map(|routes| spec.routes = routes),
            reset: |spec| spec.routes.clear(),
        },
        Extension {
            label: UPDATE_PROMOTE,
            help: "Promote or roll back canaries by the errors of their requests",
            flag: Flag::Choice("MODE", &["auto", "manual"]),
            values: "auto or manual",
            default: "manual",
            example: "auto",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| either(text, "auto", "manual").map(|is| spec.promotes_itself = is),
            reset: |spec| spec.promotes_itself = false,
        },
        Extension {
            label: ROUTE_FAILURE_SHARE,
            help: "Share of the routed requests that have to fail for a problem",
            flag: Flag::Text("PERCENT"),
            values: "a whole percentage from 1% to 100%",
            default: "10%",
            example: "25%",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_failure_share,
            reset: |spec| spec.failure_percent = None,
        },
        Extension {
            label: AUTOSCALE,
            help: "Let the load decide the number of replicas (e.g., 2-10; '' removes it)",
            flag: Flag::Text("MIN-MAX"),
            values: "two numbers from 1 to 100000 such as 2-10, the lower one first",
            default: "none",
            example: "2-10",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_bounds,
            reset: |spec| spec.autoscale.bounds = None,
        },
        Extension {
            label: AUTOSCALE_TARGET,
            help: "Load of one task at which the service keeps its size",
            flag: Flag::Text("cpu=CPUS|requests=N"),
            values: "processors such as cpu=0.5, or open requests such as requests=20",
            default: "70 % of the task's processors",
            example: "requests=20",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_target,
            reset: |spec| spec.autoscale.target = None,
        },
    ],
};

pub(super) const CLUSTER: Group<ClusterSpec> = Group {
    heading: "Routes",
    rows: &[
        Extension {
            label: ROUTE_NODES,
            help: "Nodes that serve routes (e.g., node.labels.edge==true)",
            flag: Flag::Commas("CONSTRAINT|all"),
            values: "constraints with commas between them, or all",
            default: "all",
            example: "node.labels.edge==true",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| list(text, "all", word).map(|all| spec.routing.nodes = all),
            reset: |spec| spec.routing.nodes.clear(),
        },
        Extension {
            label: ROUTE_ENCRYPTION,
            help: "Encryption of routed requests between nodes",
            flag: Flag::Choice("MODE", &["always", "none"]),
            values: "always or none",
            default: "always",
            example: "none",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| {
                either(text, "none", "always").map(|is| spec.routing.allows_clear = is)
            },
            reset: |spec| spec.routing.allows_clear = false,
        },
        Extension {
            label: ROUTE_TRUSTED_PROXIES,
            help: "Load balancers that are believed about the visitor's address and scheme",
            flag: Flag::Commas("CIDR|none"),
            values: "up to 256 addresses or subnets with commas between them, or none",
            default: "none",
            example: "10.1.0.0/16",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| {
                list(text, "none", crate::network::route::parse_subnet)
                    .map(|all| spec.routing.trusted_proxies = all)
            },
            reset: |spec| spec.routing.trusted_proxies.clear(),
        },
        Extension {
            label: ROUTE_FORWARDED_HOST,
            help: "Also believe trusted proxies about the host and the prefix",
            flag: Flag::Switch,
            values: "true or false",
            default: "false",
            example: "true",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| {
                boolean::parse(text).map(|is| spec.routing.believes_forwarded_host = is)
            },
            reset: |spec| spec.routing.believes_forwarded_host = false,
        },
        Extension {
            label: ROUTE_PROXY_PROTOCOL,
            help: "TCP balancers that must name each visitor in the PROXY protocol",
            flag: Flag::Commas("CIDR|none"),
            values: "up to 256 addresses or subnets with commas between them, or none",
            default: "none",
            example: "10.2.0.0/16",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| {
                list(text, "none", crate::network::route::parse_subnet)
                    .map(|all| spec.routing.proxy_protocol = all)
            },
            reset: |spec| spec.routing.proxy_protocol.clear(),
        },
        Extension {
            label: ROUTE_SHARED_HOSTS,
            help: "Hosts on which several stacks may have routes",
            flag: Flag::Commas("HOST|none"),
            values: "up to 256 hosts or *.DOMAIN with commas between them, or none",
            default: "none",
            example: "example.com",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| list(text, "none", host).map(|all| spec.routing.shared_hosts = all),
            reset: |spec| spec.routing.shared_hosts.clear(),
        },
        Extension {
            label: ROUTE_ACCESS_LOG,
            help: "Write a line for each routed request to a file on its node",
            flag: Flag::Switch,
            values: "true or false",
            default: "false",
            example: "true",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| boolean::parse(text).map(|is| spec.routing.has_access_log = is),
            reset: |spec| spec.routing.has_access_log = false,
        },
        Extension {
            label: ACME_AGREE,
            help: "Agree to the terms of the certificate authority, so that routes get certificates",
            flag: Flag::Switch,
            values: "true or false",
            default: "false",
            example: "true",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| boolean::parse(text).map(|is| spec.routing.acme.agrees_to_terms = is),
            reset: |spec| spec.routing.acme.agrees_to_terms = false,
        },
        Extension {
            label: ACME_EMAIL,
            help: "Contact that the certificate authority gets",
            flag: Flag::Text("ADDRESS|none"),
            values: "an email address, or none",
            default: "none",
            example: "admin@example.com",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| optional(text, "@").map(|one| spec.routing.acme.email = one),
            reset: |spec| spec.routing.acme.email = None,
        },
        Extension {
            label: ACME_DIRECTORY,
            help: "ACME directory of the certificate authority",
            flag: Flag::Text("URL|default"),
            values: "a URL that begins with https://, or default",
            default: "that of Let's Encrypt",
            example: "https://acme.example.com/directory",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_directory,
            reset: |spec| spec.routing.acme.directory = None,
        },
        Extension {
            label: ACME_ROOT,
            help: "Config with the root certificate of a private ACME server",
            flag: Flag::Text("CONFIG|none"),
            values: "the name of a config, or none",
            default: "none",
            example: "acme-root",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| optional(text, "").map(|one| spec.routing.acme.root = one),
            reset: |spec| spec.routing.acme.root = None,
        },
        Extension {
            label: ACME_EXTERNAL_ACCOUNT,
            help: "Secret with KEY-ID:HMAC-KEY, for authorities that need an external account",
            flag: Flag::Text("SECRET|none"),
            values: "the name of a secret, or none",
            default: "none",
            example: "acme-account",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| {
                optional(text, "").map(|one| spec.routing.acme.external_account = one)
            },
            reset: |spec| spec.routing.acme.external_account = None,
        },
    ],
};

fn either(text: &str, yes: &str, no: &str) -> Option<bool> {
    let is_yes = text.eq_ignore_ascii_case(yes);
    (is_yes || text.eq_ignore_ascii_case(no)).then_some(is_yes)
}

pub(super) fn list<T>(text: &str, empty: &str, item: fn(&str) -> Option<T>) -> Option<Vec<T>> {
    if text.eq_ignore_ascii_case(empty) {
        return Some(Vec::new());
    }

    let items: Option<Vec<_>> = text.split(',').map(str::trim).map(item).collect();
    items.filter(|items| items.len() <= MAX_ITEMS)
}

fn word(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn host(text: &str) -> Option<String> {
    parse_host(text).ok()
}

/// Reads `none`, or one word that contains `part`.
fn optional(text: &str, part: &str) -> Option<Option<String>> {
    if text.eq_ignore_ascii_case("none") {
        return Some(None);
    }

    let is_valid = text.contains(part) && !text.contains(char::is_whitespace);
    word(text).filter(|_| is_valid).map(Some)
}

fn set_directory(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.routing.acme.directory = match text {
        "default" => None,
        url if url.starts_with("https://") => optional(url, "")?,
        _ => return None,
    };
    Some(())
}

fn set_failure_share(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let percent = text.strip_suffix('%').unwrap_or(text).trim().parse().ok()?;
    (1..=100)
        .contains(&percent)
        .then(|| spec.failure_percent = Some(percent))
}

fn set_bounds(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let (min, max) = text.split_once('-')?;
    let min = min.trim().parse().ok()?;
    let max = max.trim().parse().ok()?;
    (1 <= min && min <= max && max <= 100_000)
        .then(|| spec.autoscale.bounds = Some(Bounds { min, max }))
}

fn set_target(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    spec.autoscale.target = Some(match text.split_once('=')? {
        ("cpu", cpus) => {
            let cpus = cpus.parse::<f64>().ok();
            let cpus = cpus.filter(|cpus| (0.01..=1024.0).contains(cpus))?;
            Target::MilliCpus((cpus * 1000.0).round() as u32)
        }
        ("requests", count) => Target::OpenRequests(count.parse().ok().filter(|one| *one > 0)?),
        _ => return None,
    });
    Some(())
}
