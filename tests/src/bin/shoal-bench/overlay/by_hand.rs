//! An overlay network that is made with `ip` alone, in the shape of Shoal's.
//!
//! Two hosts are connected through a switch, like those of a lab. Each has a namespace with a bridge and a VXLAN
//! device, and a container behind a veth pair. No namespace has packet filter rules.

use std::os::fd::{AsFd, AsRawFd};

use anyhow::Context;
use shoal_engine_sys::netns::Namespace;
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::wait::until;

use super::load::{Background, IPERF_PORT, Route};

const VXLAN_OVERHEAD_BYTES: u32 = 50;
/// The first three bytes of the addresses. The last byte is the number of the host, 1 or 2.
const HOSTS: &str = "192.0.2";
const TUNNEL: &str = "198.51.100";
const CONTAINERS: &str = "203.0.113";

/// The carrier of the VXLAN packets.
#[derive(Clone, Copy)]
pub(super) enum Underlay {
    Plain,
    WireguardGo,
}

/// The kernel removes the network when this value is dropped.
pub(super) struct Vxlan {
    pub(super) route: Route,
    _tunnels: Vec<Background>,
    _namespaces: Vec<Namespace>,
}

impl Vxlan {
    pub(super) fn new(underlay: Underlay, mtu: u32) -> anyhow::Result<Self> {
        let switch = namespace()?;
        ip(&switch, "link add switch up type bridge")?;
        let hosts = [host(&switch, 1)?, host(&switch, 2)?];

        let (subnet, tunnels) = match underlay {
            Underlay::Plain => (HOSTS, Vec::new()),
            Underlay::WireguardGo => (TUNNEL, tunnels(&hosts, mtu + VXLAN_OVERHEAD_BYTES)?),
        };
        let (first, client) = overlay(&hosts[0], 1, subnet, mtu)?;
        let (second, server) = overlay(&hosts[1], 2, subnet, mtu)?;
        Ok(Self {
            route: Route::new(client, &server, &format!("{CONTAINERS}.2"), IPERF_PORT)?,
            _tunnels: tunnels,
            _namespaces: hosts.into_iter().chain([switch, first, second]).collect(),
        })
    }
}

fn namespace() -> anyhow::Result<Namespace> {
    Ok(Namespace::create(|| ())?.0)
}

/// Returns a path by which `ip` opens a namespace.
fn path(namespace: &Namespace) -> String {
    format!(
        "/proc/{}/fd/{}",
        std::process::id(),
        namespace.as_fd().as_raw_fd()
    )
}

fn ip(namespace: &Namespace, line: &str) -> anyhow::Result<()> {
    let said = namespace.enter(|| run("ip", &Vec::from_iter(line.split(' '))))??;
    said.ok().map(drop).with_context(|| format!("ip {line}"))
}

/// Creates a namespace whose `eth0` has an address, and leads to `bridge` in the namespace `outer`.
fn behind(outer: &Namespace, bridge: &str, address: &str, mtu: u32) -> anyhow::Result<Namespace> {
    let inner = namespace()?;
    let peer = format!("peer name eth0 mtu {mtu} netns {}", path(&inner));
    ip(
        outer,
        &format!("link add up mtu {mtu} master {bridge} type veth {peer}"),
    )?;
    ip(&inner, &format!("address add {address}/24 dev eth0"))?;
    ip(&inner, "link set eth0 up")?;
    Ok(inner)
}

fn host(switch: &Namespace, number: u8) -> anyhow::Result<Namespace> {
    behind(switch, "switch", &format!("{HOSTS}.{number}"), 1500)
}

/// Returns the namespaces of the overlay and of the container on a host.
fn overlay(
    host: &Namespace,
    number: u8,
    subnet: &str,
    mtu: u32,
) -> anyhow::Result<(Namespace, Namespace)> {
    let overlay = namespace()?;
    // As in Shoal's overlays, bridged packets skip the packet filter. Not all kernels have this setting.
    let _ = overlay
        .enter(|| shoal_engine_sys::netns::write_setting("bridge/bridge-nf-call-iptables", "0"))?;
    let ends = format!("local {subnet}.{number} remote {subnet}.{}", 3 - number);
    let device = format!("vxlan0 mtu {mtu} netns {}", path(&overlay));
    ip(
        host,
        &format!("link add {device} type vxlan id 1 dstport 4789 {ends}"),
    )?;
    ip(&overlay, "link add br0 up type bridge")?;
    ip(&overlay, "link set vxlan0 up master br0")?;
    let container = behind(&overlay, "br0", &format!("{CONTAINERS}.{number}"), mtu)?;
    Ok((overlay, container))
}

/// Connects the two hosts with wireguard-go.
fn tunnels(hosts: &[Namespace; 2], mtu: u32) -> anyhow::Result<Vec<Background>> {
    let keys = [run("wg", &["genkey"])?.ok()?, run("wg", &["genkey"])?.ok()?];
    let wg = |line: &str, key: &str| {
        let args = Vec::from_iter(line.split(' '));
        run_with_input(command("wg", &args), key.as_bytes())?.ok()
    };

    let mut programs = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        let number = index + 1;
        let other = 3 - number;
        // The name also selects the control socket, which all namespaces share.
        let name = format!("wg{}-{number}", std::process::id());
        programs.push(Background::start(
            host,
            "wireguard-go",
            &["--foreground", &name],
        )?);

        let peer = wg("pubkey", &keys[other - 1])?;
        let peer =
            format!("peer {peer} endpoint {HOSTS}.{other}:51820 allowed-ips {TUNNEL}.{other}");
        let set = format!("set {name} listen-port 51820 private-key /dev/stdin {peer}");
        let configure = || host.enter(|| wg(&set, &keys[index]))?.map(drop);
        until(10, "wireguard-go accepts its settings", configure)?;
        ip(
            host,
            &format!("address add {TUNNEL}.{number}/24 dev {name}"),
        )?;
        ip(host, &format!("link set {name} up mtu {mtu}"))?;
    }
    Ok(programs)
}
