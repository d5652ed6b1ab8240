//! Real managers with agents that only pretend to run containers.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use shoal_tests::command::{Process, command};
use shoal_tests::lab::Lab;
use shoal_tests::wait::now;

use super::api::{Api, PATIENCE, items};
use crate::figures::seconds;
use crate::idle::processor_time;

/// Number of tasks in each of the services that fill a cluster.
pub(super) const REPLICAS: u64 = 10_000;

pub(super) struct Plane {
    agents: Option<Process>,
    pub(super) lab: Lab,
    pub(super) api: Api,
    program: String,
    services: u64,
}

pub(super) fn service(name: &str, replicas: u64) -> Value {
    json!({
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "pretended:1"}},
        "Mode": {"Replicated": {"Replicas": replicas}},
    })
}

impl Plane {
    /// Starts real nodes, which run no tasks.
    pub(super) async fn start(program: &str, managers: u32, workers: u32) -> anyhow::Result<Self> {
        let lab = Lab::up_with("bench-scale", managers, workers, &["--program", program])?;
        for node in lab.ok("m1", "node ls -q")?.lines() {
            lab.ok("m1", &format!("node update --availability drain {node}"))?;
        }
        Ok(Self {
            agents: None,
            api: Api::connect(&lab, "m1").await?,
            lab,
            program: program.to_owned(),
            services: 0,
        })
    }

    /// Starts agents of the managers' release. Returns the seconds until all are ready.
    pub(super) async fn join(&mut self, count: u64) -> anyhow::Result<f64> {
        self.join_with(count, &[]).await
    }

    /// Starts agents of which only ten read the contents of their networks, because all share two cores.
    pub(super) async fn join_for_networks(&mut self, count: u64) -> anyhow::Result<f64> {
        self.join_with(count, &["--readers", "10", "--tunnels"])
            .await
    }

    async fn join_with(&mut self, count: u64, flags: &[&str]) -> anyhow::Result<f64> {
        let begin = now();
        let arguments = [
            "lab",
            "agents",
            "--name",
            &self.lab.name,
            "--count",
            &count.to_string(),
        ];
        let mut child = command(&self.program, &arguments)
            .args(flags)
            .stdout(Stdio::piped())
            .spawn()?;
        let output = child.stdout.take().context("no output")?;
        self.agents = Some(Process(child));

        // A list of all nodes costs more than many joins, so it waits for the last certificate.
        let joined = BufReader::new(output).read_line(&mut String::new())?;
        ensure!(joined > 0, "the agents have ended");
        self.until_ready().await?;
        Ok(seconds(begin.elapsed()))
    }

    async fn until_ready(&mut self) -> anyhow::Result<()> {
        let is_ready = |node: &Value| node["Status"]["State"] == "ready";
        self.api
            .until("/nodes", |nodes| items(nodes).all(is_ready))
            .await
    }

    /// Adds services. Returns the seconds until their tasks run.
    pub(super) async fn fill(&mut self, services: u64, replicas: u64) -> anyhow::Result<f64> {
        let begin = now();
        let numbers = self.services..self.services + services;
        self.services = numbers.end;
        let names = Vec::from_iter(numbers.map(|number| format!("fill-{number:03}")));
        for name in &names {
            self.api
                .post("/services/create", &service(name, replicas))
                .await?;
        }

        for name in &names {
            while self.api.running(name).await? != replicas {
                ensure!(begin.elapsed() < PATIENCE, "{name} does not converge");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(seconds(begin.elapsed()))
    }

    /// Returns the number of tasks that have ended or lost their node.
    pub(super) async fn replaced(&mut self) -> anyhow::Result<usize> {
        let ended = self
            .api
            .get(r#"/tasks?filters={"desired-state":["shutdown"]}"#);
        Ok(items(&ended.await?).count())
    }

    /// Returns the resident memory of the first manager.
    pub(super) fn memory_kib(&self) -> anyhow::Result<f64> {
        self.status_kib("VmRSS:")
    }

    pub(super) fn peak_memory_kib(&self) -> anyhow::Result<f64> {
        self.status_kib("VmHWM:")
    }

    fn status_kib(&self, key: &str) -> anyhow::Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.lab.daemon("m1")?))?;
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        Ok(line
            .with_context(|| format!("no {key}"))?
            .trim_end_matches("kB")
            .trim()
            .parse()?)
    }

    pub(super) fn processor_seconds(&self) -> anyhow::Result<f64> {
        processor_time(self.lab.daemon("m1")?).map(seconds)
    }

    pub(super) fn stop(self) -> anyhow::Result<()> {
        drop(self.agents);
        self.lab.down()
    }
}
