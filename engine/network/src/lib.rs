//! Container networks of one node: bridges, macvlan and overlay networks, addresses, published ports and DNS.
//!
//! [`NetworkController`] is the entry point. The engine calls it to create networks, to attach
//! containers to them and to publish ports. The controller then changes the kernel through netlink
//! and nftables.
//!
//! Main types:
//! - [`NetworkOptions`] configures the controller.
//! - [`Sandbox`] is the network namespace of a container.
//! - [`EndpointInfo`] describes the connection between a sandbox and a network.
//! - [`ClusterNetworkState`] holds the cluster's overlay networks, as the agent receives them from
//!   a manager.
//!
//! Begin reading with [`overlay::plan`]: it shows in one file how this crate works. Then follow
//! `attach` from [`controller`] through `sandbox` to `rules`.
//!
//! ## Other entry points
//! - A client connects to a name or a published port: `rules.rs`, `mesh.rs` and `companion.rs`.
//! - The host's firewall judges a client of a published port: `rules/detour.rs`, then `firewalls/input.rs`.
//! - A task answers a client whose address it sees: `rules/way_back.rs`.
//! - A task joins a macvlan network or a bridge of the cluster: `cluster/instances.rs` and `sandbox/macvlan.rs`.
//! - An endpoint reaches all nodes of its network: `proto/src/assignment/compact.rs`,
//!   `proto/src/assignment/cluster_network.rs`, then `overlay/derived.rs`.
//! - A packet crosses an encrypted network: `overlay/tunnel.rs`.
//! - A container has a bandwidth limit: `sandbox/shaper.rs`.
//!
//! ## Design notes
//! - The wanted state of the kernel is computed as plain values ([`rules`], [`overlay::plan`],
//!   [`dns::zone`]), and tested without a kernel.
//! - A periodic comparison (`repair`) repairs the kernel's tables. API calls use the same functions
//!   as this comparison, so both produce the same state.
//! - Each netlink socket stays open in the network namespace in which it was opened. Threads of the
//!   tokio runtime never change their namespace. Only firewalld and `iptables-legacy` need helper processes.
//! - DNS servers and the sockets of published ports live in a process of their own, the [`companion`],
//!   because containers need them while the daemon restarts.
//! - The daemon puts all links that it creates into one device group. A new daemon uses this group
//!   to find links that a crashed daemon has left behind.

mod addresses;
mod cluster;
pub mod companion;
pub mod controller;
pub mod dns;
mod error;
mod firewalls;
#[cfg(test)]
mod golden;
mod host;
mod local;
mod mesh;
pub mod overlay;
pub mod rules;
mod sandbox;
mod state;
pub mod types;

pub use addresses::parse_mac;
pub use addresses::routed_networks;
pub use companion::ports::is_port_taken;
pub use controller::NetworkController;
pub use controller::data_path::PathProbes;
pub use local::bridge::{check_default_bridge, check_existing_bridge};
pub use local::create::{check_network, ignored_options};
pub use types::endpoint_addresses::{EndpointAddress, EndpointAddresses};
pub use types::{
    ClusterNetwork, ClusterNetworkState, EndpointInfo, EndpointOptions, NetworkOptions,
    NetworkStatus, OverlayAttachment, PortPublish, PublishedPort, Sandbox, SandboxOptions,
    SandboxUser,
};
