//! What the networks of tasks cost a manager. All networks have their default size at first.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use shoal_tests::lab::binary;
use shoal_tests::wait::now;
use tokio::time::sleep;

use super::api::items;
use super::plane::{Plane, service};
use crate::figures::seconds;

const SERVICES: u64 = 1_000;
/// Time in which the last changes reach the agents.
const SETTLING: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Without,
    Own,
    Shared,
    Published,
}

impl Kind {
    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Without => "no networks",
            Self::Own => "a network each",
            Self::Shared => "one shared network",
            Self::Published => "published ports",
        }
    }

    /// Returns the spec of the service with this number, and creates the network that it needs.
    pub(super) async fn spec(
        self,
        plane: &mut Plane,
        number: u64,
        replicas: u64,
    ) -> anyhow::Result<Value> {
        let mut spec = service(&format!("fill-{number:03}"), replicas);
        let network = format!("net-{}", if self == Self::Own { number } else { 0 });
        if self == Self::Own || self == Self::Shared && number == 0 {
            plane
                .api
                .post(
                    "/networks/create",
                    &json!({"Name": network, "Driver": "overlay"}),
                )
                .await?;
        }

        match self {
            Self::Without => {}
            Self::Own | Self::Shared => {
                spec["TaskTemplate"]["Networks"] = json!([{"Target": network}])
            }
            Self::Published => {
                spec["EndpointSpec"] =
                    json!({"Ports": [{"TargetPort": 80, "PublishedPort": 10_000 + number}]})
            }
        }
        Ok(spec)
    }
}

struct Cost {
    seconds: f64,
    processor_seconds: f64,
    megabytes: f64,
}

async fn deploy(plane: &mut Plane, kind: Kind, replicas: u64) -> anyhow::Result<Cost> {
    sleep(SETTLING).await;
    let used = plane.processor_seconds()?;
    let sent = plane.lab.sent_bytes("m1")?;
    let begin = now();
    for number in 0..SERVICES {
        let spec = kind.spec(plane, number, replicas).await?;
        plane.api.post("/services/create", &spec).await?;
    }
    plane
        .api
        .until_running("fill-", SERVICES * replicas)
        .await?;

    let took = seconds(begin.elapsed());
    sleep(SETTLING).await;
    Ok(Cost {
        seconds: took,
        processor_seconds: plane.processor_seconds()? - used,
        megabytes: (plane.lab.sent_bytes("m1")? - sent) as f64 / 1e6,
    })
}

pub(super) async fn compare() -> anyhow::Result<()> {
    println!("1,000 services of 10 replicas on 1,000 agents:");
    let mut floor = None;
    for kind in [Kind::Without, Kind::Own, Kind::Shared, Kind::Published] {
        let mut plane = Plane::start(&binary(), 1, 0).await?;
        plane.join_for_networks(1_000).await?;
        let cost = deploy(&mut plane, kind, 10).await?;
        plane.stop()?;

        let ratio = cost.processor_seconds / *floor.get_or_insert(cost.processor_seconds);
        println!(
            "{:<44} {:>9.2} s   sent {:>6.1} MB   processor {:>5.2} s   ratio {ratio:>4.2}x",
            kind.title(),
            cost.seconds,
            cost.megabytes,
            cost.processor_seconds
        );
    }
    Ok(())
}

/// Fails if a node is lost while 100,000 tasks with published ports start on 5,000 agents.
pub(super) async fn wide() -> anyhow::Result<()> {
    let mut plane = Plane::start(&binary(), 1, 0).await?;
    plane.join_for_networks(5_000).await?;
    let cost = deploy(&mut plane, Kind::Published, 100).await?;
    println!(
        "{:<44} {:>9.2} s   sent {:>6.0} MB   processor {:>5.1} s   peak {:.0} MiB",
        "100,000 published tasks on 5,000 agents",
        cost.seconds,
        cost.megabytes,
        cost.processor_seconds,
        plane.peak_memory_kib()? / 1024.0
    );

    let nodes = plane.api.get("/nodes").await?;
    let lost = items(&nodes)
        .filter(|node| node["Status"]["State"] != "ready")
        .count();
    let replaced = plane.replaced().await?;
    println!("{:<44} {lost:>9}, {replaced}", "nodes lost, tasks replaced");
    ensure!(lost + replaced == 0, "the load has cost nodes");
    plane.stop()
}
