//! Upgrades a cluster of the previous release node by node while clients use it, and returns a manager to that
//! release on the way.
//!
//! `SHOAL_RELEASED` is the path of the old release's program. `tests/run upgrade PROGRAM` sets it.

mod command;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use serde_json::Value;
use shoal_proto::level::LEVEL;
use shoal_tests::command::{CommandOutput, command, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{pause, until};

use crate::service::{PAGE, converged};
use crate::survive::leader;
use crate::volumes::{until_inside, until_said};

/// The level of the previous release.
const OLD_LEVEL: u32 = LEVEL - 1;
const HOSTS: [&str; 5] = ["m1", "m2", "m3", "w1", "w2"];
const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
/// Time limit for the answer of a published port. It allows for a busy machine.
const ANSWER: Duration = Duration::from_secs(10);
/// Without a pause between writes, their tasks take all processor time, and the upgrade takes many minutes.
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// One request of each kind. `NAME` is the name of all objects.
const REQUESTS: [&str; 14] = [
    "secret create NAME -",
    "config create NAME -",
    "network create -d overlay NAME",
    "service create -d --name NAME --secret NAME --config NAME --network NAME \
     --stop-grace-period 1s IMAGE sleep 1000",
    "service update -d --env-add A=B NAME",
    "service rollback -d NAME",
    "service scale -d NAME=2",
    "service ps NAME",
    "service inspect NAME",
    "service logs web",
    "node ls",
    "node update --label-add NAME=1 w1",
    "swarm update --task-history-limit 4",
    "service rm NAME",
];

/// A cluster during its upgrade.
struct Cluster {
    lab: Lab,
    /// Program of the old release. It is also the client that sends the requests.
    released: String,
    /// Host whose daemon is being replaced; empty if there is none.
    away: Mutex<String>,
    is_over: AtomicBool,
}

impl Cluster {
    /// Starts a cluster of the old release.
    fn up(name: &str) -> anyhow::Result<Self> {
        let released = released()?;
        let lab = Lab::up_with(name, 3, 2, &["--program", &released])?;
        let level = &lab.get("m1", "/info")?["Swarm"]["Level"];
        ensure!(
            *level == OLD_LEVEL,
            "{released} is not the previous release: its level is {level}"
        );
        lab.load_image(&HOSTS)?;
        Ok(Self {
            lab,
            released,
            away: Mutex::default(),
            is_over: AtomicBool::new(false),
        })
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn is_away(&self, host: &str) -> bool {
        *self.away.lock() == host
    }

    fn set_away(&self, host: &str) {
        host.clone_into(&mut self.away.lock());
    }

    /// Replaces the program of a host's daemon, and waits until all nodes are ready again.
    fn install(&self, host: &str, program: &str) -> anyhow::Result<()> {
        self.set_away(host);
        self.lab.shoal(&["kill", host])?.ok()?;
        let up = ["up", "--managers", "3", "--workers", "2", "--program"];
        self.lab
            .shoal(&[&up[..], &[program]].concat())?
            .ok()
            .with_context(|| format!("{program} on {host}"))?;
        self.set_away("");
        Ok(())
    }

    fn leader(&self) -> anyhow::Result<&'static str> {
        let mut name = String::new();
        until(30, "the cluster has a leader", || {
            name = leader(&self.lab, "m1")?;
            Ok(())
        })?;
        let found = MANAGERS.into_iter().find(|host| *host == name);
        found.with_context(|| format!("the leader {name} is no manager of the lab"))
    }

    /// Runs a command of the old client.
    fn request(&self, host: &str, line: &str) -> anyhow::Result<CommandOutput> {
        let socket = self.lab.socket(host);
        let mut args = vec!["-H", &socket];
        args.extend(line.split_whitespace());
        run_with_input(command(&self.released, &args), b"contents")
    }

    /// Sends requests of all kinds from the old client to every manager.
    fn accepts_all_requests(&self, step: &str) -> anyhow::Result<()> {
        std::thread::scope(|scope| {
            let clients =
                MANAGERS.map(|host| scope.spawn(move || self.accepts_requests(host, step)));
            clients.into_iter().try_for_each(finish)
        })
    }

    fn accepts_requests(&self, host: &str, step: &str) -> anyhow::Result<()> {
        for line in REQUESTS {
            let line = line
                .replace("NAME", &format!("{step}-{host}"))
                .replace("IMAGE", image::NAME);
            let mut answer = self.request(host, &line)?;
            until(30, "nobody else changes the object", || {
                if answer.err.contains("out of sequence") {
                    answer = self.request(host, &line)?;
                    bail!("{}", answer.err);
                }
                Ok(())
            })?;
            answer
                .ok()
                .with_context(|| format!("step {step}: {line} on {host}"))?;
        }
        Ok(())
    }

    /// Returns the running tasks of a host by the names of their containers. The API of a daemon that is
    /// being replaced does not answer.
    fn tasks(&self, host: &str) -> Vec<(String, String)> {
        let answer = self.lab.get(host, "/containers/json").unwrap_or_default();
        let containers = answer.as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        containers
            .iter()
            .map(|one| (text(&one["Names"][0]), text(&one["Id"])))
            .collect()
    }

    fn is_running(&self, host: &str, container: &str) -> bool {
        let found = self.lab.get(host, &format!("/containers/{container}/json"));
        found.is_ok_and(|found| found["State"]["Running"] == true)
    }
}

/// Requests a page from a published port.
fn ask(address: SocketAddr) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER)?;
    stream.set_read_timeout(Some(ANSWER))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.contains("200 OK"), "{answer}");
    Ok(())
}

/// Asks the published port of a host all the time. Every request has to be answered, also while the host's
/// daemon is being replaced.
fn ask_port(cluster: &Cluster, host: &str) -> anyhow::Result<()> {
    let address = format!("{}:8080", cluster.lab.address(host)?).parse()?;
    while !cluster.is_over() {
        ask(address).with_context(|| format!("port 8080 of {host}"))?;
        pause(Duration::from_millis(50));
    }
    Ok(())
}

/// Updates, scales and reads the service `s` through alternating managers. Returns the labels of the
/// acknowledged updates.
fn use_service(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut acknowledged = Vec::new();
    for step in 0.. {
        if cluster.is_over() {
            break;
        }
        let host = MANAGERS[step % MANAGERS.len()];
        let label = format!("l{step}");
        let replicas = 3 + step % 4;
        for line in [
            format!("service update -d --label-add {label} s"),
            format!("service scale -d s={replicas}"),
            format!("service update -d --env-add STEP={step} s"),
            "service ls".to_owned(),
        ] {
            pause(WRITE_PAUSE);
            let was_away = cluster.is_away(host);
            let answer = cluster.request(host, &line)?;
            if answer.code == 0 {
                if line.contains(&label) {
                    acknowledged.push(label.clone());
                }
                continue;
            }
            let is_raced = answer.err.contains("out of sequence");
            ensure!(
                is_raced || was_away || cluster.is_away(host),
                "{line} on {host}: {}",
                answer.err
            );
        }
    }
    Ok(acknowledged)
}

/// Fails if two tasks of one slot run at the same time.
fn watch_slots(cluster: &Cluster) -> anyhow::Result<()> {
    while !cluster.is_over() {
        let mut slots: BTreeMap<String, Vec<(&str, String)>> = BTreeMap::new();
        for host in HOSTS {
            for (name, id) in cluster.tasks(host) {
                // The name consists of the service, the slot and the id of the task.
                let slot = name.rsplit_once('.').unwrap_or_default().0.to_owned();
                slots.entry(slot).or_default().push((host, id));
            }
        }
        for (slot, found) in slots {
            // The first task may have stopped before the second one started.
            let both =
                found.len() > 1 && found.iter().all(|(host, id)| cluster.is_running(host, id));
            ensure!(!both, "two tasks of {slot} run: {found:?}");
        }
        pause(Duration::from_millis(150));
    }
    Ok(())
}

/// Replaces a worker, the managers, and the other worker.
/// On the way, leaders of both releases lead members of both.
fn upgrade(cluster: &Cluster) -> anyhow::Result<()> {
    let new = binary();
    let old = &cluster.released;
    let first = cluster.leader()?;
    let others: Vec<&str> = MANAGERS.into_iter().filter(|host| *host != first).collect();
    cluster.install("w1", &new)?;
    cluster.install(others[0], &new)?;
    has_levels(
        &cluster.lab,
        others[0],
        OLD_LEVEL,
        &[(others[0], LEVEL), (first, OLD_LEVEL)],
    )?;
    cluster.accepts_all_requests("old-leader")?;

    cluster.install(others[1], &new)?;
    // A leader may win the election after its restart.
    for _ in 0..5 {
        cluster.install(first, old)?;
        if cluster.leader()? != first {
            break;
        }
    }
    let second = cluster.leader()?;
    ensure!(second != first, "{first} still leads after its restarts");
    cluster.accepts_all_requests("new-leader")?;

    // Until the last manager is new, each one can return.
    cluster.install(second, old)?;
    cluster.accepts_all_requests("way-back")?;

    for host in [second, first] {
        cluster.install(host, &new)?;
    }
    let nodes = HOSTS.map(|host| (host, if host == "w2" { OLD_LEVEL } else { LEVEL }));
    for host in MANAGERS {
        has_levels(&cluster.lab, host, LEVEL, &nodes)?;
    }
    cluster.accepts_all_requests("old-worker")?;

    cluster.install("w2", &new)?;
    cluster.accepts_all_requests("upgraded")
}

/// Runs the upgrade under load. Returns the labels of the acknowledged updates.
fn upgrade_under_load(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| use_service(cluster));
        let mut checks = vec![scope.spawn(|| watch_slots(cluster))];
        checks.extend(HOSTS.map(|host| scope.spawn(move || ask_port(cluster, host))));
        let upgraded = upgrade(cluster);
        cluster.is_over.store(true, Ordering::Relaxed);
        let acknowledged = finish(writer);
        for check in checks {
            finish(check)?;
        }
        upgraded?;
        acknowledged
    })
}

pub(crate) fn finish<T>(thread: ScopedJoinHandle<'_, anyhow::Result<T>>) -> anyhow::Result<T> {
    thread.join().unwrap_or_else(|_| bail!("a client panicked"))
}

/// Returns the containers of the services that no client changes.
fn steady(cluster: &Cluster) -> Vec<(String, String)> {
    let mut all: Vec<_> = HOSTS.iter().flat_map(|host| cluster.tasks(host)).collect();
    all.retain(|(name, _)| name.starts_with("/web.") || name.starts_with("/agent."));
    all.sort_unstable();
    all
}

#[test]
fn a_rolling_upgrade_under_load_loses_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::up("upgrade")?;
    let lab = &cluster.lab;
    lab.ok("m1", "network create -d overlay app")?;
    cluster.request("m1", "secret create kept -")?.ok()?;
    let web = "--replicas 4 -p 8080:80 --network app --secret kept";
    lab.service("m1", "web", web, &["sh", "-c", PAGE])?;
    lab.service(
        "m1",
        "agent",
        "--mode global --network app --mount type=volume,source=starts,target=/data",
        &[
            "sh",
            "-c",
            "echo started >> /data/starts; exec sleep 100000",
        ],
    )?;
    // Scaling up waits only for those removed tasks that have data.
    let with_data = "--network app --mount type=volume,source=slots,target=/data";
    lab.service("m1", "s", with_data, &["sleep", "100000"])?;
    converged(lab, "m1", "web", "4/4")?;
    converged(lab, "m1", "agent", "5/5")?;
    for host in HOSTS {
        let address = format!("{}:8080", lab.address(host)?).parse()?;
        until(30, "all tasks listen", || {
            (0..4).try_for_each(|_| ask(address))
        })?;
    }
    let before = steady(&cluster);
    ensure!(before.len() == 9, "{before:?}");

    let acknowledged = upgrade_under_load(&cluster)?;
    ensure!(!acknowledged.is_empty(), "no update was acknowledged");
    for host in MANAGERS {
        let service = lab.get(host, "/services/s")?;
        let labels = &service["Spec"]["Labels"];
        for label in &acknowledged {
            ensure!(!labels[label].is_null(), "{host} lost {label}: {labels}");
        }
    }

    // No container was restarted, and all of them still have their files.
    ensure!(steady(&cluster) == before, "{before:?}");
    for host in HOSTS {
        for (name, id) in cluster.tasks(host) {
            let file = match name.split('.').next() {
                Some("/web") => ("/run/secrets/kept", "contents"),
                Some("/agent") => ("/data/starts", "started"),
                _ => continue,
            };
            let found = lab.ok(host, &format!("exec {id} cat {}", file.0))?;
            ensure!(found == file.1, "{} of {name}: {found}", file.0);
        }
    }
    cluster.lab.down()
}

/// Returns the id and the start time of each running container.
fn starts(cluster: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let mut starts = BTreeSet::new();
    for host in HOSTS {
        for (name, id) in cluster.tasks(host) {
            let found = cluster.lab.get(host, &format!("/containers/{id}/json"))?;
            starts.insert(format!("{name} {id} {}", found["State"]["StartedAt"]));
        }
    }
    Ok(starts)
}

#[test]
fn while_the_level_is_held_all_nodes_can_return_with_their_containers() -> anyhow::Result<()> {
    let cluster = Cluster::up("held")?;
    let lab = &cluster.lab;
    let install = |hosts: &[&str], program: &str| {
        hosts
            .iter()
            .try_for_each(|host| cluster.install(host, program))
    };
    let serve = |name: &str| {
        lab.service(
            "m1",
            name,
            "--mode global --network app",
            &["sh", "-c", PAGE],
        )?;
        converged(lab, "m1", name, "5/5")
    };
    lab.ok("m1", "network create -d overlay app")?;
    serve("old")?;
    let unnamed = "--constraint node.hostname==m1 --restart-delay 100ms --mount dst=/data";
    let script = "echo started >>/data/starts; exec sleep 100000";
    lab.service("m1", "db", unnamed, &["sh", "-c", script])?;
    converged(lab, "m1", "db", "1/1")?;
    lab.own_cli("m1", "swarm update --hold-level")?.ok()?;

    install(&HOSTS, &binary())?;
    serve("new")?;
    lab.ok("w1", &format!("run -d --init {} sleep 1000", image::NAME))?;
    has_levels(lab, "m1", OLD_LEVEL, &MANAGERS.map(|host| (host, LEVEL)))?;
    ensure!(
        lab.own_cli("m1", "info")?
            .ok()?
            .contains("Hold Level: true")
    );
    let before = starts(&cluster)?;
    ensure!(before.len() == 12, "{before:?}");

    install(&HOSTS, &cluster.released)?;
    serve("back")?;
    let after = starts(&cluster)?;
    ensure!(after.is_superset(&before), "{before:?} became {after:?}");
    for host in HOSTS {
        for (_, id) in cluster.tasks(host) {
            lab.ok(host, &format!("exec {id} true"))?;
        }
    }

    install(&MANAGERS, &binary())?;
    lab.own_cli("m2", "swarm update --hold-level=false")?.ok()?;
    has_levels(lab, "m1", LEVEL, &[("m1", LEVEL), ("w1", OLD_LEVEL)])?;
    assert_eq!(starts(&cluster)?, after);

    an_adopted_volume_survives_a_crash(lab)?;
    cluster.lab.down()
}

/// The old release has started the task of `db`, which notes each start in an unnamed volume.
fn an_adopted_volume_survives_a_crash(lab: &Lab) -> anyhow::Result<()> {
    let list = "volume ls --cluster --format {{.Kind}},{{.Path}},{{.Node}}";
    until_said(lab, list, "unnamed,/data,m1")?;

    let container = lab.ok("m1", "ps -q --filter name=^db[.]")?;
    lab.ok("m1", &format!("kill {container}"))?;
    until_inside(lab, "db", "cat starts", "started\nstarted")
}

/// Waits until a manager shows this level of the cluster, and these levels of nodes.
fn has_levels(lab: &Lab, host: &str, level: u32, nodes: &[(&str, u32)]) -> anyhow::Result<()> {
    let socket = lab.socket(host);
    let list = [
        "-H",
        &socket,
        "node",
        "ls",
        "--format",
        "{{.Hostname}}={{.Level}}",
    ];
    until(
        30,
        &format!("{host} shows level {level} and {nodes:?}"),
        || {
            let swarm = &lab.get(host, "/info")?["Swarm"];
            ensure!(swarm["Level"] == level, "{swarm}");
            let shown = run(&binary(), &list)?.ok()?;
            for (node, level) in nodes {
                ensure!(shown.contains(&format!("{node}={level}")), "{shown}");
            }
            Ok(())
        },
    )
    .map(drop)
}

/// Returns the names and checksums of all files below a folder.
pub(crate) fn checksums(folder: &str) -> anyhow::Result<BTreeSet<String>> {
    let list = run(
        "find",
        &[folder, "-type", "f", "-exec", "sha256sum", "{}", "+"],
    )?
    .ok()?;
    Ok(list.lines().map(str::to_owned).collect())
}

#[test]
fn after_an_upgrade_the_old_release_can_only_be_a_worker() -> anyhow::Result<()> {
    let released = released()?;
    // `lab up` would wait for a ready cluster, so a link selects the program of the next start.
    let link = concat!(env!("CARGO_TARGET_TMPDIR"), "/shoal");
    let install = |program: &str| run("ln", &["-srf", program, link])?.ok();
    install(&released)?;
    let lab = Lab::up_with("downgrade", 1, 1, &["--program", link])?;
    let start = |program: &str| {
        install(program)?;
        lab.shoal(&["start", "m1"])?.ok()
    };
    let kill = || lab.shoal(&["kill", "m1", "-9"])?.ok();
    lab.ok("m1", "config create kept /etc/hostname")?;
    kill()?;
    start(&binary())?;
    has_levels(&lab, "m1", LEVEL, &[("m1", LEVEL), ("w1", OLD_LEVEL)])?;

    kill()?;
    let folder = format!("{}/m1/data/cluster", lab.dir());
    let before = checksums(&folder)?;
    start(&released)?;
    let said = lab.ok("m1", "info --format {{.Swarm.Error}}")?;
    ensure!(said.contains("a newer release"), "{said}");
    lab.docker("m1", &["swarm", "init"])?.refused()?;
    kill()?;
    ensure!(
        checksums(&folder)? == before,
        "the old release changed {folder}"
    );
    start(&binary())?;
    ensure!(lab.ok("m1", "config ls --format {{.Name}}")? == "kept");

    until(30, "the promotion is refused", || {
        let said = lab.docker("m1", &["node", "promote", "w1"])?.refused()?;
        ensure!(said.contains("upgrade the node"), "{said}");
        Ok(())
    })?;

    lab.ok("w1", "swarm leave")?;
    let join = |role: &str| {
        let token = lab.ok("m1", &format!("swarm join-token -q {role}"))?;
        lab.docker(
            "w1",
            &["swarm", "join", "--token", &token, &lab.address("m1")?],
        )
    };
    let said = join("manager")?.refused()?;
    ensure!(said.contains("upgrade the node"), "{said}");
    join("worker")?.ok()?;
    lab.load_image(&["m1", "w1"])?;
    lab.service(
        "m1",
        "s",
        "--constraint node.role==worker",
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "s", "1/1")?;
    lab.down()
}

/// Returns the program of the old release.
pub(crate) fn released() -> anyhow::Result<String> {
    std::env::var("SHOAL_RELEASED")
        .context("SHOAL_RELEASED names no program of the previous release")
}
