//! What a large network costs a real node among pretended ones. The node runs a client and a server.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::Context;
use serde_json::json;
use shoal_engine_sys::netns::Namespace;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::now;
use tokio::time::sleep;

use super::beside::scale;
use super::networks::Kind;
use super::plane::Plane;
use crate::figures::{median, seconds};

const REPLICAS: u64 = 10;
const ROUNDS: u64 = 5;
/// Number of endpoints that each round adds, one after the other.
const ADDED: u64 = 15;
/// Time between two changes, so that the node applies each alone.
const GAP: Duration = Duration::from_millis(50);
const CONNECTIONS: u32 = 2_000;
/// Time in which the node applies a large change.
const SETTLING: Duration = Duration::from_secs(2);

/// Returns the daemon and its helpers.
fn processes(lab: &Lab) -> anyhow::Result<Vec<u32>> {
    let network = |pid: u32| Some(std::fs::metadata(format!("/proc/{pid}/ns/net")).ok()?.ino());
    let own = network(lab.daemon("w1")?);
    let entries = std::fs::read_dir("/proc")?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(pids.filter(|pid| network(*pid) == own).collect())
}

/// Returns the processor seconds of the present threads, including their work in the kernel.
fn thread_seconds(pids: &[u32]) -> f64 {
    let folders = pids
        .iter()
        .flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")));
    let nanoseconds = |thread: std::fs::DirEntry| {
        let numbers = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        numbers.split(' ').next()?.parse::<f64>().ok()
    };
    folders
        .flatten()
        .flatten()
        .filter_map(nanoseconds)
        .sum::<f64>()
        / 1e9
}

/// Returns the node's processor seconds for one more endpoint of a small service. The median leaves out the periodic
/// comparison with the kernel, which is limited to about a hundredth of a core.
async fn endpoint_seconds(plane: &mut Plane) -> anyhow::Result<f64> {
    let pids = processes(&plane.lab)?;
    let mut costs = Vec::new();
    for _ in 0..ROUNDS {
        sleep(SETTLING).await;
        for added in 1..=ADDED {
            let before = thread_seconds(&pids);
            scale(&mut plane.api, "fill-000", REPLICAS + added).await?;
            sleep(GAP).await;
            costs.push(thread_seconds(&pids) - before);
        }
        scale(&mut plane.api, "fill-000", REPLICAS).await?;
    }
    Ok(median(costs))
}

/// Scales the nine services beside the measured one.
async fn scale_others(plane: &mut Plane, replicas: u64) -> anyhow::Result<()> {
    for number in 1..10 {
        scale(&mut plane.api, &format!("fill-{number:03}"), replicas).await?;
    }
    plane
        .api
        .until_running("fill-", 9 * replicas + REPLICAS)
        .await
}

fn connection_seconds(
    from: &Namespace,
    to: SocketAddr,
    server: &TcpListener,
) -> anyhow::Result<f64> {
    let round = || {
        let begin = now();
        for _ in 0..CONNECTIONS {
            let _client = TcpStream::connect(to)?;
            server.accept()?;
        }
        std::io::Result::Ok(seconds(begin.elapsed()) / f64::from(CONNECTIONS))
    };
    let times = from.enter(|| (0..9).map(|_| round()).collect::<Result<_, _>>())??;
    Ok(median(times))
}

async fn add_services(
    plane: &mut Plane,
    kind: Kind,
    numbers: std::ops::Range<u64>,
) -> anyhow::Result<()> {
    for number in numbers.clone() {
        let mut spec = kind.spec(plane, number, REPLICAS).await?;
        spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.hostname!=w1"]});
        plane.api.post("/services/create", &spec).await?;
    }
    plane
        .api
        .until_running("fill-", numbers.end * REPLICAS)
        .await
}

/// Starts the real tasks. Returns the client's namespace, the address that it dials, and the server's socket.
async fn start_tasks(
    plane: &mut Plane,
    kind: Kind,
) -> anyhow::Result<(Namespace, SocketAddr, TcpListener)> {
    plane.lab.ok("m1", "node update --availability active w1")?;
    plane.lab.load_image(&["w1"])?;
    for (name, port) in [("client", 9001), ("server", 9002)] {
        let network = match kind {
            Kind::Published => format!("-p {port}:80"),
            _ => "--network net-0".to_owned(),
        };
        let flags = format!("--no-resolve-image --constraint node.hostname==w1 {network}");
        plane.lab.service("m1", name, &flags, &["sleep", "1d"])?;
        plane.api.until_running(name, 1).await?;
    }

    let lab = &plane.lab;
    let network =
        |name| lab.container_network("w1", &lab.ok("w1", &format!("ps -q -f name={name}"))?);
    let server = network("server")?.enter(|| TcpListener::bind("0.0.0.0:80"))??;
    if kind == Kind::Published {
        let host = Namespace::open(format!("/proc/{}/ns/net", lab.daemon("w1")?).as_ref())?;
        return Ok((
            host,
            format!("{}:9002", lab.address("w1")?).parse()?,
            server,
        ));
    }

    let service = lab.get("m1", "/services/server")?;
    let addr = service["Endpoint"]["VirtualIPs"][0]["Addr"].as_str();
    let (addr, _) = addr
        .and_then(|text| text.split_once('/'))
        .context("no virtual address")?;
    Ok((network("client")?, format!("{addr}:80").parse()?, server))
}

fn print(what: &str, few: f64, many: f64) {
    println!(
        "{what:<44} {:>9.3} ms {:>9.3} ms   ratio {:>6.2}x",
        few * 1e3,
        many * 1e3,
        many / few
    );
}

pub(super) async fn measure() -> anyhow::Result<()> {
    for kind in [Kind::Shared, Kind::Published] {
        let mut plane = Plane::start(&binary(), 1, 1).await?;
        plane.join_for_networks(100).await?;
        add_services(&mut plane, kind, 0..10).await?;
        let (client, addr, server) = start_tasks(&mut plane, kind).await?;
        let endpoint = endpoint_seconds(&mut plane).await?;
        let connection = connection_seconds(&client, addr, &server)?;

        let title = format!("{}, beside endpoints:", kind.title());
        println!("{title:<44} {:>12} {:>12}", "100", "10,000");
        scale_others(&mut plane, 1_110).await?;
        print(
            "one more endpoint, 10 services",
            endpoint,
            endpoint_seconds(&mut plane).await?,
        );

        scale_others(&mut plane, REPLICAS).await?;
        add_services(&mut plane, kind, 10..1_000).await?;
        print(
            "one more endpoint, 10 or 1,000 services",
            endpoint,
            endpoint_seconds(&mut plane).await?,
        );
        print(
            "new connection, 10 or 1,000 services",
            connection,
            connection_seconds(&client, addr, &server)?,
        );

        drop((client, server));
        plane.stop()?;
    }
    Ok(())
}
