//! Settings of the ways by which users reach the cluster.

use super::routes::list;
use super::row::{Allowed, Extension, Flag, Group};
use crate::network::route::{parse_host, parse_subnet};
use crate::spec::ClusterSpec;

pub const DASHBOARD: &str = "shoal.dashboard";
pub const DASHBOARD_ALLOW: &str = "shoal.dashboard-allow";
pub const USERS_PORT: &str = "shoal.users-port";

pub(super) const GROUP: Group<ClusterSpec> = Group {
    heading: "Users",
    rows: &[
        Extension {
            label: USERS_PORT,
            help: "TCP port on which all managers accept the certificates of users (e.g., 2376)",
            flag: Flag::Text("PORT|none"),
            values: "a TCP port from 1024 to 65535, or none",
            default: "none",
            example: "2376",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_users_port,
            reset: |spec| spec.access.users_port = None,
        },
        Extension {
            label: DASHBOARD,
            help: "Host at which the managers serve the dashboard by HTTPS; 'shoal user link' signs in",
            flag: Flag::Text("HOST|none"),
            values: "a host without a star, or none",
            default: "none",
            example: "shoal.example.com",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_dashboard,
            reset: |spec| spec.access.dashboard_host = None,
        },
        Extension {
            label: DASHBOARD_ALLOW,
            help: "Visitors that reach the dashboard at all",
            flag: Flag::Commas("CIDR|all"),
            values: "up to 256 addresses or subnets with commas between them, or all",
            default: "all",
            example: "10.1.0.0/16",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| {
                list(text, "all", parse_subnet).map(|all| spec.access.dashboard_allowed = all)
            },
            reset: |spec| spec.access.dashboard_allowed.clear(),
        },
    ],
};

fn set_users_port(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.access.users_port = match text.eq_ignore_ascii_case("none") {
        true => None,
        false => Some(text.parse().ok().filter(|port| *port >= 1024)?),
    };
    Some(())
}

fn set_dashboard(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    // People copy the address from a browser.
    let host = text.trim_start_matches("https://").trim_end_matches('/');
    spec.access.dashboard_host = match text.eq_ignore_ascii_case("none") {
        true => None,
        false => Some(parse_host(host).ok().filter(|host| !host.contains('*'))?),
    };
    Some(())
}
