//! Tests of nodes and tasks that run out of memory. `tests/vm-memory` exhausts a whole machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use super::service::converged;
use super::why::prints;

const ONCE: &str = "--restart-condition none";

/// Returns a script that fills a buffer, and then waits at a full pipe.
fn holding(mib: u32) -> String {
    format!(
        "/bin/busybox mkfifo /tmp/f; exec 3<>/tmp/f; exec dd if=/dev/zero of=/tmp/f bs={mib}M count=1"
    )
}

/// Returns the file with the memory limit of all containers of `m1`.
fn limit_file(lab_name: &str) -> PathBuf {
    let v1 = format!("/sys/fs/cgroup/memory/shoal-lab/{lab_name}/m1/memory.limit_in_bytes");
    match Path::new(&v1).exists() {
        true => v1.into(),
        false => format!("/sys/fs/cgroup/shoal-lab/{lab_name}/m1/memory.max").into(),
    }
}

fn container(lab: &Lab, service: &str) -> anyhow::Result<String> {
    let label = format!("label=com.docker.swarm.service.name={service}");
    lab.ok("m1", &format!("ps -q -f {label}"))
}

#[test]
fn a_reserved_task_outlives_greedy_ones_which_blame_their_node() -> anyhow::Result<()> {
    let lab = Lab::up("memory-node", 1, 0)?;
    lab.load_image(&["m1"])?;
    let total: u64 = lab.ok("m1", "info -f {{.MemTotal}}")?.parse()?;
    let reserved = format!("{ONCE} --reserve-memory {}", total / 2);
    lab.service("m1", "db", &reserved, &["sh", "-c", &holding(140)])?;
    converged(&lab, "m1", "db", "1/1")?;
    let db = container(&lab, "db")?;

    let file = limit_file("memory-node");
    until(60, "the host has its reserve", || {
        let limit: u64 = std::fs::read_to_string(&file)?.trim().parse()?;
        ensure!((total / 2..total).contains(&limit), "{limit} of {total}");
        Ok(())
    })?;
    let lower = (400_u64 << 20).to_string();
    std::fs::write(&file, &lower).context("cannot limit all containers")?;

    let flags = format!("{ONCE} --replicas 4 --limit-memory 200m");
    lab.service("m1", "greedy", &flags, &["sh", "-c", &holding(80)])?;
    prints(
        &lab,
        "service ps --no-trunc greedy",
        &["the node had none left"],
    )?;
    until(60, "the diagnosis blames the node", || {
        let said = lab.own_cli("m1", "service why greedy")?.out;
        ensure!(said.contains("its node had no memory left"), "{said}");
        Ok(())
    })?;
    ensure!(container(&lab, "db")? == db, "the reserved task was killed");
    ensure!(
        std::fs::read_to_string(&file)?.trim() == lower,
        "the daemon has changed the limit of another"
    );

    let findings = lab.own_cli("m1", "doctor")?.out;
    ensure!(findings.contains("[node-overbooked]"), "{findings}");
    lab.down()
}

#[test]
fn repeated_kills_of_children_are_a_problem_until_the_task_is_replaced() -> anyhow::Result<()> {
    let lab = Lab::up("memory-limit", 1, 0)?;
    lab.load_image(&["m1"])?;
    let script =
        "for n in 1 2 3; do dd if=/dev/zero of=/dev/null bs=100M count=1; done; exec sleep 999";
    let flags = "--limit-memory 32m --mount src=rows,dst=/rows";
    lab.service("m1", "pool", flags, &["sh", "-c", script])?;
    let has_problem = |expected: bool| {
        until(60, "the list of problems is as expected", || {
            let said = lab.own_cli("m1", "problems")?.out;
            ensure!(said.contains("memory-limit:pool") == expected, "{said}");
            Ok(())
        })
    };

    has_problem(true)?;
    let findings = lab.own_cli("m1", "doctor")?.out;
    for check in ["[service-memory]", "[service-reservation]"] {
        ensure!(findings.contains(check), "{findings}");
    }
    lab.ok("m1", "service update -d --limit-memory 200m pool")?;
    has_problem(false)?;
    lab.down()
}
