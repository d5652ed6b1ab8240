//! Benchmark of the data plane: overlay networks, encryption, the routing mesh and bandwidth limits.
//!
//! The machine's speed varies, so both sides of a comparison take turns in many short rounds. The
//! result is the median of the rounds' ratios.

mod by_hand;
mod load;

use std::net::TcpStream;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use self::by_hand::{Underlay, Vxlan};
use self::load::{HTTP_PORT, IPERF_PORT, Route};
use crate::figures::median;

const ROUNDS: usize = 11;
const LIMIT_ROUNDS: usize = 3;
const LIMITS_MBIT: [u32; 3] = [1, 100, 1000];

/// Runs a load once, and returns its rate.
type Side<'a> = &'a dyn Fn() -> anyhow::Result<f64>;

pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-overlay", 1, 1)?.in_clear()?;
    lab.load_image(&["m1", "w1"])?;

    let (plain, mtu) = overlay(&lab, "plain", "")?;
    let peer = Vxlan::new(Underlay::Plain, mtu)?;
    let what = "overlay / hand-made VXLAN, Mbit/s";
    compare(what, &|| plain.mbit(), &|| peer.route.mbit(), 0.97)?;
    limits(&lab, &plain)?;

    let (encrypted, mtu) = overlay(&lab, "encrypted", "--opt encrypted")?;
    let peer = Vxlan::new(Underlay::WireguardGo, mtu)?;
    let what = "encrypted / VXLAN on wireguard-go, Mbit/s";
    compare(what, &|| encrypted.mbit(), &|| peer.route.mbit(), 1.5)?;
    drop(peer);

    let kept = mesh(&lab, 8000, true)?;
    let hidden = mesh(&lab, 9000, false)?;
    let what = "mesh with / without the address, Mbit/s";
    compare(what, &|| kept.bulk.mbit(), &|| hidden.bulk.mbit(), 0.95)?;
    let what = "the same, requests/s";
    compare(
        what,
        &|| load::requests(&kept.web),
        &|| load::requests(&hidden.web),
        0.95,
    )?;

    // The servers would keep the namespaces of their containers.
    drop((plain, encrypted, kept, hidden));
    lab.down()
}

fn compare(what: &str, ours: Side<'_>, peer: Side<'_>, aim: f64) -> anyhow::Result<()> {
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        // The side that runs second may profit or suffer from the first.
        let early = (round % 2 == 0).then(peer).transpose()?;
        let ours = ours()?;
        rounds.push((ours, early.map_or_else(peer, Ok)?));
    }

    let median_of = |value: fn(&(f64, f64)) -> f64| median(rounds.iter().map(value).collect());
    let ours = median_of(|round| round.0);
    let peer = median_of(|round| round.1);
    let ratio = median_of(|round| round.0 / round.1);
    let verdict = verdict(ratio >= aim);
    println!("{what:<44} {ours:>9.0} / {peer:<9.0} ratio {ratio:.2}   aim {aim:.2}   {verdict}");
    Ok(())
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}

/// Creates a network with a container of the same name on each host. Returns the route from `m1` to
/// `w1`, and the network's MTU.
fn overlay(lab: &Lab, name: &str, flags: &str) -> anyhow::Result<(Route, u32)> {
    lab.ok(
        "m1",
        &format!("network create -d overlay --attachable {flags} {name}"),
    )?;
    for host in ["m1", "w1"] {
        let flags = format!("--name {name} --network {name} --stop-timeout 0");
        lab.ok(host, &format!("run -d {flags} {NAME} sleep 1000"))?;
    }

    let format = format!("{{{{.NetworkSettings.Networks.{name}.IPAddress}}}}");
    let address = lab.ok("w1", &format!("inspect -f {format} {name}"))?;
    let mtu = lab.ok("m1", &format!("exec {name} cat /sys/class/net/eth0/mtu"))?;
    let client = lab.container_network("m1", name)?;
    let server = lab.container_network("w1", name)?;
    Ok((
        Route::new(client, &server, &address, IPERF_PORT)?,
        mtu.parse()?,
    ))
}

/// Limits the client of the network `plain`, and prints the share of each limit that TCP carries.
fn limits(lab: &Lab, route: &Route) -> anyhow::Result<()> {
    let mut results = LIMITS_MBIT.map(|_| [Vec::new(), Vec::new()]);
    for _ in 0..LIMIT_ROUNDS {
        for (limit, [incoming, outgoing]) in LIMITS_MBIT.iter().zip(&mut results) {
            lab.own_cli("m1", &format!("update --limit-bandwidth {limit}mbit plain"))?
                .ok()?;
            incoming.push(route.mbit_with(&["--time", "2", "--reverse"])?);
            outgoing.push(route.mbit_with(&["--time", "2"])?);
        }
    }

    for (limit, directions) in LIMITS_MBIT.into_iter().zip(results) {
        for (direction, rates) in ["in", "out"].into_iter().zip(directions) {
            let what = format!("limit {direction}={limit}mbit, Mbit/s");
            let rate = median(rates);
            let ratio = rate / f64::from(limit);
            let verdict = verdict((0.9..=1.1).contains(&ratio));
            println!(
                "{what:<44} {rate:>9.2} / {limit:<9} ratio {ratio:.2}   aim 0.90 to 1.10   {verdict}"
            );
        }
    }
    Ok(())
}

/// The ports of a task on `w1`, which this machine reaches through `m1`.
struct Published {
    bulk: Route,
    /// Address and port of the web server.
    web: String,
}

/// Publishes a web server at `port`, and iperf3 at the next port.
fn mesh(lab: &Lab, port: u16, keeps_address: bool) -> anyhow::Result<Published> {
    let name = format!("mesh{port}");
    let label = if keeps_address {
        "--label shoal.client-address=keep"
    } else {
        ""
    };
    let ports = format!("-p {port}:{HTTP_PORT} -p {}:{IPERF_PORT}", port + 1);
    let flags = format!("--no-resolve-image --constraint node.hostname==w1 {ports} {label}");
    lab.service("m1", &name, &flags, &["sleep", "1000"])?;

    let mut task = None;
    until(30, "the task runs", || {
        let id = lab.ok("w1", &format!("ps -q --filter name=^{name}[.]"))?;
        task = Some(lab.container_network("w1", &id)?);
        Ok(())
    })?;
    let task = task.context("no task")?;
    load::serve_http(&task)?;

    let entry = lab.address("m1")?;
    let bulk = Route::new(Namespace::current()?, &task, &entry, port + 1)?;
    let web = format!("{entry}:{port}");
    let stream = TcpStream::connect(&web)?;
    let seen = load::seen_address(&stream)?;
    let is_kept = seen == stream.local_addr()?.ip();
    ensure!(
        is_kept == keeps_address,
        "the task of {name} sees the client as {seen}"
    );
    Ok(Published { bulk, web })
}
