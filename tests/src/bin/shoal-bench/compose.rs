//! Benchmark of a Compose file with 20 services, on one machine and as a stack. Shoal's command line
//! talks to Shoal, and Docker's clients talk to dockerd.

use anyhow::{Context as _, ensure};
use serde_json::{Map, Value, json};
use shoal_tests::builds::BuildClient;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{now, time_until};

use crate::deploy::{PEER, refuse_names};
use crate::figures::{median, row, seconds};

const SERVICES: usize = 20;
const ROUNDS: usize = 3;
const HOSTS: [&str; 3] = ["m1", "w1", "w2"];

/// One of the two compared products.
struct Side {
    lab: Lab,
    /// `None` selects Shoal's command line.
    docker: Option<BuildClient>,
    file: String,
}

pub(crate) fn measure() -> anyhow::Result<()> {
    on_one_machine()?;
    as_stack()
}

fn on_one_machine() -> anyhow::Result<()> {
    let lab = Lab::up_with("bench-comp", 1, 0, &["--no-cluster"])?;
    let peer = Lab::up_with("peer-comp", 1, 0, &["--engine", "dockerd", "--no-cluster"])?;
    let docker = BuildClient::find(&peer.socket("m1"))?;
    let ours = Side::new(lab, None, &["m1"], &service())?;
    let theirs = Side::new(peer, Some(docker), &["m1"], &service())?;

    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        rounds.push((ours.up_and_down()?, theirs.up_and_down()?));
    }
    let steps = [
        "compose up of 20 services",
        "compose up of 20 unchanged services",
        "compose down of 20 services",
    ];
    for (step, what) in steps.into_iter().enumerate() {
        compare(
            what,
            rounds
                .iter()
                .map(|(ours, theirs)| (ours[step], theirs[step])),
        );
    }

    ours.lab.down()?;
    theirs.lab.down()
}

fn as_stack() -> anyhow::Result<()> {
    let lab = Lab::up("bench-stack", 1, 2)?;
    let peer = Lab::up_with("peer-stack", 1, 2, &PEER)?;
    let docker = BuildClient::find(&peer.socket("m1"))?;

    // For virtual addresses, dockerd needs the kernel module IPVS, which a machine may lack.
    let mut service = service();
    service["deploy"] = json!({"endpoint_mode": "dnsrr"});
    let ours = Side::new(lab, None, &HOSTS, &service)?;
    let theirs = Side::new(peer, Some(docker), &HOSTS, &service)?;

    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        // dockerd removes the network of a stack late, so each round has its own name.
        let name = format!("round{round}");
        rounds.push((ours.deploy(&name)?, theirs.deploy(&name)?));
    }
    compare(
        "stack of 20 services on 3 nodes, all running",
        rounds.into_iter(),
    );

    ours.lab.down()?;
    theirs.lab.down()
}

fn compare(what: &str, rounds: impl Iterator<Item = (f64, f64)>) {
    let (ours, theirs) = rounds.unzip();
    row(what, median(ours), median(theirs));
}

/// Returns a service that exits at SIGTERM, so that no grace period is measured.
fn service() -> Value {
    json!({"image": image::NAME, "command": ["sh", "-c", "trap exit TERM; sleep 100000 & wait"]})
}

impl Side {
    fn new(
        lab: Lab,
        docker: Option<BuildClient>,
        hosts: &[&str],
        service: &Value,
    ) -> anyhow::Result<Self> {
        lab.load_image(hosts)?;
        refuse_names(&lab, hosts)?;

        let services: Map<String, Value> = (0..SERVICES)
            .map(|number| (format!("s{number}"), service.clone()))
            .collect();
        let file = format!("{}/compose.yaml", lab.dir());
        std::fs::write(&file, format!("{:#}", json!({"services": services})))?;
        Ok(Self { lab, docker, file })
    }

    /// Runs a command of the client, and returns the seconds that it took.
    fn time(&self, line: &str) -> anyhow::Result<f64> {
        let begin = now();
        let output = match &self.docker {
            Some(docker) => docker.run(line)?,
            None => self.lab.own_cli("m1", line)?,
        };
        output
            .ok()
            .with_context(|| format!("{line} in {}", self.lab.name))?;
        Ok(seconds(begin.elapsed()))
    }

    /// Returns the seconds of `up`, of a second `up` and of `down`.
    fn up_and_down(&self) -> anyhow::Result<[f64; 3]> {
        let compose = |verb: &str| self.time(&format!("compose -p bench -f {} {verb}", self.file));

        let up = compose("up -d")?;
        let running = self.lab.ok("m1", "ps -q")?;
        ensure!(
            running.lines().count() == SERVICES,
            "only these run: {running}"
        );

        let unchanged = compose("up -d")?;
        let kept = self.lab.ok("m1", "ps -q")?;
        ensure!(
            running.lines().all(|id| kept.contains(id)),
            "containers were replaced"
        );

        let down = compose("down")?;
        let left = self.lab.ok("m1", "ps -aq")?;
        ensure!(left.is_empty(), "containers are left: {left}");
        Ok([up, unchanged, down])
    }

    /// Returns the seconds until the manager reports all tasks as running. The clients do not wait,
    /// because Docker's would watch each service for five more seconds.
    fn deploy(&self, name: &str) -> anyhow::Result<f64> {
        let flags = "--detach=true --resolve-image never";
        let sent = self.time(&format!("stack deploy {flags} -c {} {name}", self.file))?;
        let started = time_until(60, "all tasks run", || self.check_tasks(name))?;

        self.time(&format!("stack rm {name}"))?;
        self.lab.until_empty(&HOSTS)?;
        Ok(sent + seconds(started))
    }

    /// Fails unless each service of a stack has a running task.
    fn check_tasks(&self, stack: &str) -> anyhow::Result<()> {
        let (_, tasks) = self
            .lab
            .request_of_version("1.41", "GET", "m1", "/tasks", "")?;
        let tasks = tasks.as_array().context("no list of tasks")?;
        let (running, others): (Vec<_>, Vec<_>) = tasks
            .iter()
            .filter(|task| {
                task["Spec"]["ContainerSpec"]["Labels"]["com.docker.stack.namespace"] == stack
            })
            .map(|task| &task["Status"])
            .partition(|status| status["State"] == "running");
        ensure!(
            running.len() == SERVICES,
            "{} run, but not {:?}",
            running.len(),
            others.first()
        );
        Ok(())
    }
}
