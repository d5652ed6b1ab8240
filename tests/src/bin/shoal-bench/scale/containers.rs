//! Services with real containers, beside dockerd.

use std::time::Duration;

use serde_json::{Value, json};
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::now;
use tokio::time::sleep;

use super::api::Api;
use super::beside::scale;
use crate::deploy::{HOSTS, NO_NETWORK, PEER, refuse_names};
use crate::figures::{median, row, seconds};

const ROUNDS: usize = 3;
/// Time in which the kernel finishes the work of the previous step.
const SETTLING: Duration = Duration::from_secs(2);

async fn deploy(api: &mut Api, replicas: u64) -> anyhow::Result<()> {
    let spec = json!({
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": {"Image": image::NAME, "Args": ["sleep", "100000"], "StopGracePeriod": 0},
            "Placement": {"Constraints": ["node.role==worker"]},
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
        // A monitoring period of zero would select the default of five seconds.
        "UpdateConfig": {"Parallelism": 10, "Monitor": 1},
    });
    api.post("/services/create", &spec).await?;
    api.until_running("web", replicas).await
}

async fn timed(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<f64> {
    sleep(SETTLING).await;
    let begin = now();
    work.await?;
    Ok(seconds(begin.elapsed()))
}

async fn round(lab: &Lab) -> anyhow::Result<[f64; 3]> {
    let api = &mut Api::connect(lab, "m1").await?;
    let remove = || {
        lab.ok("m1", "service rm web")
            .and_then(|_| lab.until_empty(&HOSTS))
    };
    let deployed = timed(deploy(api, 100)).await?;
    remove()?;

    deploy(api, 20).await?;
    let scaled = timed(async {
        scale(api, "web", 60).await?;
        api.until_running("web", 60).await
    })
    .await?;

    let updated = timed(async {
        let change = |spec: &mut Value| spec["TaskTemplate"]["ForceUpdate"] = 1.into();
        api.update("/services/web", change).await?;
        api.until("/services/web", |web| {
            web["UpdateStatus"]["State"] == "completed"
        })
        .await
    })
    .await?;
    remove()?;
    Ok([deployed, scaled, updated])
}

async fn medians(name: &str, arguments: &[&str]) -> anyhow::Result<[f64; 3]> {
    let lab = Lab::up_with(name, 1, 4, arguments)?;
    lab.load_image(&HOSTS)?;
    refuse_names(&lab, &HOSTS)?;

    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        rounds.push(round(&lab).await?);
    }
    lab.down()?;
    Ok([0, 1, 2].map(|step| median(rounds.iter().map(|times| times[step]).collect())))
}

pub(super) async fn measure() -> anyhow::Result<()> {
    let theirs = medians("peer-scale", &PEER).await?;
    for (title, arguments) in [
        (
            "Shoal's tasks on a bridge, dockerd's without a network:",
            &[][..],
        ),
        ("both without a network:", &NO_NETWORK),
    ] {
        let ours = medians("bench-scale", arguments).await?;
        println!("{title}");
        row("100 replicas on 4 workers, by the API", ours[0], theirs[0]);
        row("scaling from 20 to 60", ours[1], theirs[1]);
        row("rolling update of 60, 10 at a time", ours[2], theirs[2]);
    }
    Ok(())
}
