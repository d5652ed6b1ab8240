//! The cost of everyday requests beside few and beside many other tasks.

use anyhow::Context;
use serde_json::{Value, json};
use shoal_tests::lab::binary;
use shoal_tests::wait::now;

use super::api::{Api, items};
use super::plane::{Plane, REPLICAS, service};
use crate::figures::{median, seconds};

const ROUNDS: u64 = 21;
const OTHERS: u64 = 20;
/// The measured service has nodes of its own, so that a drain moves equally many tasks in both cases.
const OWN_NODES: u64 = 10;
const TASKS: &str = r#"/tasks?filters={"service":["shop_web"],"desired-state":["running"]}"#;

const READS: [(&str, &str); 7] = [
    ("problems", "/shoal/v1/problems"),
    ("service ls", "/services?status=true"),
    ("service ps", r#"/tasks?filters={"service":["shop_web"]}"#),
    (
        "stack ps",
        r#"/tasks?filters={"label":["com.docker.stack.namespace=shop"]}"#,
    ),
    ("status of a stack", "/shoal/v1/stacks/shop"),
    (
        "usage of a service, without nodes' answers",
        "/shoal/v1/services/shop_web/usage",
    ),
    (
        "summary for the dashboard's first view",
        "/shoal/v1/summary",
    ),
];

async fn create(api: &mut Api, name: &str, stack: &str, constraint: &str) -> anyhow::Result<()> {
    let mut spec = service(name, OWN_NODES);
    spec["Labels"] = json!({"com.docker.stack.namespace": stack});
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": [constraint]});
    spec["UpdateConfig"] = json!({"Parallelism": 0, "Monitor": 1});
    api.post("/services/create", &spec).await
}

pub(super) async fn scale(api: &mut Api, name: &str, replicas: u64) -> anyhow::Result<()> {
    let change = |spec: &mut Value| spec["Mode"]["Replicated"]["Replicas"] = replicas.into();
    api.update(&format!("/services/{name}"), change).await
}

/// Returns the seconds until a node has no task of the service, and all its tasks run.
async fn drain(api: &mut Api) -> anyhow::Result<f64> {
    let node = api.get(TASKS).await?[0]["NodeID"].take();
    let path = format!("/nodes/{}", node.as_str().context("no node")?);
    let has_moved = |task: &Value| task["NodeID"] != node && task["Status"]["State"] == "running";

    let begin = now();
    api.update(&path, |spec| spec["Availability"] = "drain".into())
        .await?;
    api.until(TASKS, |all| {
        items(all).filter(|task| has_moved(task)).count() as u64 == OWN_NODES
    })
    .await?;
    let time = seconds(begin.elapsed());

    api.update(&path, |spec| spec["Availability"] = "active".into())
        .await?;
    Ok(time)
}

async fn costs(api: &mut Api) -> anyhow::Result<Vec<(&'static str, f64)>> {
    create(api, "shop_web", "shop", "node.labels.shop==yes").await?;
    api.until_running("shop_web", OWN_NODES).await?;

    let mut costs = Vec::new();
    for (what, path) in READS {
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            let begin = now();
            api.send("GET", path, String::new()).await?;
            times.push(seconds(begin.elapsed()));
        }
        costs.push((what, median(times)));
    }

    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        times.push(drain(api).await?);
    }
    costs.push(("drain", median(times)));

    let mut times = Vec::new();
    for replicas in OWN_NODES + 1..=OWN_NODES + ROUNDS {
        let begin = now();
        scale(api, "shop_web", replicas).await?;
        api.until_running("shop_web", replicas).await?;
        times.push(seconds(begin.elapsed()));
    }
    costs.push(("scaling by one", median(times)));

    api.send("DELETE", "/services/shop_web", String::new())
        .await?;
    Ok(costs)
}

pub(super) async fn measure() -> anyhow::Result<()> {
    let mut plane = Plane::start(&binary(), 1, 0).await?;
    plane.join(1_000).await?;
    let api = &mut plane.api;
    for number in 0..OWN_NODES {
        let reserve = |spec: &mut Value| spec["Labels"] = json!({"shop": "yes"});
        api.update(&format!("/nodes/fake-{number}"), reserve)
            .await?;
    }

    for number in 0..OTHERS {
        create(
            api,
            &format!("other_{number}"),
            "other",
            "node.labels.shop!=yes",
        )
        .await?;
    }
    api.until_running("other_", OTHERS * OWN_NODES).await?;
    let few = costs(api).await?;

    for number in 0..OTHERS {
        scale(api, &format!("other_{number}"), REPLICAS).await?;
    }
    api.until_running("other_", OTHERS * REPLICAS).await?;
    let many = costs(api).await?;

    println!(
        "{:<44} {:>12} {:>12}",
        "on 1,000 agents, beside other tasks:", "200", "200,000"
    );
    for ((what, few), (_, many)) in few.into_iter().zip(many) {
        println!(
            "{what:<44} {:>9.2} ms {:>9.2} ms   ratio {:>6.1}x",
            few * 1e3,
            many * 1e3,
            many / few
        );
    }
    plane.stop()
}
