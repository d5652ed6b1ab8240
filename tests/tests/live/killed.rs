//! Kills the daemon repeatedly while clients create, start and remove containers. Acknowledged
//! operations must persist, and interrupted operations must leave nothing on the host.
//!
//! `SHOAL_KILLS` sets the number of kills.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use serde_json::Value;
use shoal_tests::command::run;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{pause, until};

/// Number of kills in the check. Each takes up to two seconds; `tests/run long` makes more.
const KILLS: u64 = 20;
/// Number of clients that work at the same time.
const CLIENTS: usize = 4;
/// Maximum number of containers that the clients keep. The daemon must restore them after each
/// start.
const KEPT: usize = 40;

/// Names of the containers whose creation or removal the daemon has acknowledged.
#[derive(Debug, Default)]
struct Known {
    /// Containers that were created and never removed.
    kept: Mutex<BTreeSet<String>>,
    /// Containers that were removed.
    removed: Mutex<BTreeSet<String>>,
}

#[test]
fn a_killed_daemon_keeps_acknowledged_containers_and_leaves_no_remains() -> anyhow::Result<()> {
    let kills: u64 = std::env::var("SHOAL_KILLS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(KILLS);
    let lab = Lab::up_with("killed", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    // The first container and the first restart of the daemon create permanent objects on the host,
    // such as the default bridge. Create these objects before the host's state is recorded in
    // `before`.
    lab.ok(
        "m1",
        &format!(
            "run --rm -p 9999:80 -v /v {} true",
            shoal_tests::image::NAME
        ),
    )?;
    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    lab.shoal(&["start", "m1"])?.ok()?;
    let before = left_on_host(&lab)?;

    let known = Known::default();
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| -> anyhow::Result<()> {
        for client in 0..CLIENTS {
            let lab = &lab;
            let known = &known;
            let over = &over;
            scope.spawn(move || {
                let mut step = 0;
                while !over.load(Ordering::Relaxed) {
                    // Ignore errors, because requests fail when the daemon is killed. The checks
                    // after the last kill find lost or incomplete operations.
                    if live_through(lab, known, client, step).is_err() {
                        pause(Duration::from_millis(10));
                    }
                    step += 1;
                }
            });
        }
        // On a slow machine, no container lives through its steps between two kills.
        let first_life = until(60, "a container is removed", || {
            ensure!(!known.removed.lock().is_empty());
            Ok(())
        });
        let killed = first_life.and_then(|_| kill_again_and_again(&lab, kills));
        over.store(true, Ordering::Relaxed);
        killed
    })?;
    acknowledged_is_there(&lab, &known)?;
    eprintln!(
        "{kills} kills; {} containers were kept, {} removed",
        known.kept.lock().len(),
        known.removed.lock().len()
    );

    let left = ids(&lab)?;
    ensure!(
        !left.is_empty(),
        "no container was kept, so the test has checked nothing"
    );
    lab.docker(
        "m1",
        &[
            &["rm", "-f", "-v"],
            &left.iter().map(String::as_str).collect::<Vec<_>>()[..],
        ]
        .concat(),
    )?
    .ok()?;
    lab.ok("m1", "volume prune -af")
        .or_else(|_| lab.ok("m1", "volume prune -f"))?;
    until(60, "nothing is left on the host", || {
        let after = left_on_host(&lab)?;
        let more: Vec<_> = after.difference(&before).collect();
        ensure!(more.is_empty(), "left: {more:#?}");
        Ok(())
    })?;
    // The daemon must still be able to start containers.
    lab.ok(
        "m1",
        &format!("run --rm -p 9999:80 {} true", shoal_tests::image::NAME),
    )?;
    lab.down()
}

/// Creates, starts and uses one container, then removes or keeps it. The options depend on `step`.
fn live_through(lab: &Lab, known: &Known, client: usize, step: usize) -> anyhow::Result<()> {
    let name = format!("c{client}-{step}");
    let port = 10_000 + client * 1_000 + step % 1_000;
    let body = serde_json::json!({
        "Image": shoal_tests::image::NAME,
        "Cmd": ["sleep", "1000"],
        "StopTimeout": 0,
        "Volumes": if step.is_multiple_of(3) { serde_json::json!({"/v": {}}) } else { Value::Null },
        "HostConfig": {
            "AutoRemove": step.is_multiple_of(5),
            "RestartPolicy": {"Name": if step % 4 == 1 { "always" } else { "" }},
            "PortBindings": {"80/tcp": [{"HostPort": port.to_string()}]},
        },
    });
    let made = post(
        lab,
        &format!("/containers/create?name={name}"),
        &body.to_string(),
    )?;
    let id = made["Id"].as_str().context("no id")?;
    let keep = {
        let mut kept = known.kept.lock();
        let keep = step % 7 == 3 && kept.len() < KEPT;
        if keep && !step.is_multiple_of(5) {
            kept.insert(name.clone());
        }
        keep
    };
    post(lab, &format!("/containers/{id}/start"), "")?;
    let exec = post(
        lab,
        &format!("/containers/{id}/exec"),
        r#"{"Cmd": ["true"], "AttachStdout": true}"#,
    )?;
    post(
        lab,
        &format!("/exec/{}/start", exec["Id"].as_str().context("no exec")?),
        r#"{"Detach": false}"#,
    )?;
    if keep {
        return Ok(());
    }
    if step.is_multiple_of(2) {
        post(lab, &format!("/containers/{id}/stop"), "")?;
    }
    let (status, answer) =
        lab.request("DELETE", "m1", &format!("/containers/{id}?force=1&v=1"), "")?;
    ensure!(status == 204 || status == 404, "{status}: {answer}");
    if status == 204 {
        known.removed.lock().insert(name);
    }
    Ok(())
}

fn post(lab: &Lab, path: &str, body: &str) -> anyhow::Result<Value> {
    let (status, answer) = lab.request("POST", "m1", path, body)?;
    ensure!((200..300).contains(&status), "{path}: {status}: {answer}");
    Ok(answer)
}

fn kill_again_and_again(lab: &Lab, kills: u64) -> anyhow::Result<()> {
    for kill in 0..kills {
        // Use different delays, which are the same in every run.
        pause(Duration::from_millis(kill.wrapping_mul(7_919) % 250));
        lab.shoal(&["kill", "m1", "-9"])?.ok()?;
        lab.shoal(&["start", "m1"])?
            .ok()
            .with_context(|| format!("start after kill {kill}"))?;
    }
    Ok(())
}

fn ids(lab: &Lab) -> anyhow::Result<Vec<String>> {
    Ok(lab
        .ok("m1", "ps -aq --no-trunc")?
        .lines()
        .map(str::to_owned)
        .collect())
}

/// Checks that all kept containers exist, that no removed container exists, and that the reported
/// states match the processes.
fn acknowledged_is_there(lab: &Lab, known: &Known) -> anyhow::Result<()> {
    let names = lab.ok("m1", "ps -a --format {{.Names}}")?;
    let names: BTreeSet<&str> = names.lines().collect();
    let kept = known.kept.lock();
    let lost: Vec<_> = kept
        .iter()
        .filter(|name| !names.contains(name.as_str()))
        .collect();
    ensure!(lost.is_empty(), "missing containers: {lost:?}");
    let removed = known.removed.lock();
    let back: Vec<_> = removed
        .iter()
        .filter(|name| names.contains(name.as_str()))
        .collect();
    ensure!(back.is_empty(), "removed containers exist again: {back:?}");
    for id in ids(lab)? {
        let shown = lab
            .docker(
                "m1",
                &["inspect", "-f", "{{.State.Status}} {{.State.Pid}}", &id],
            )?
            .ok()?;
        let (status, pid) = shown.split_once(' ').context("no state")?;
        let alive = std::path::Path::new("/proc").join(pid).exists() && pid != "0";
        ensure!(
            (status == "running") == alive,
            "{id} is {status} with process {pid}"
        );
        ensure!(
            status != "running" || lab.docker("m1", &["exec", &id, "true"])?.code == 0,
            "exec fails in {id}"
        );
    }
    Ok(())
}

/// Lists the mounts, cgroups, shims, network links, packet filter rules and files on the host that
/// can belong to containers.
fn left_on_host(lab: &Lab) -> anyhow::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    let data = format!("{}/m1/data", lab.dir());
    let exec = format!("/run/shoal-lab/{}/m1/exec", lab.name);
    for line in std::fs::read_to_string("/proc/mounts")?.lines() {
        if line.contains(&data) || line.contains(&exec) {
            found.insert(format!(
                "mount {}",
                line.split(' ').nth(1).unwrap_or_default()
            ));
        }
    }
    let listed = |what: &str, program: &str, args: &[&str]| -> anyhow::Result<Vec<String>> {
        let said = run(program, args)?;
        Ok(said
            .out
            .lines()
            .map(|line| format!("{what} {line}"))
            .collect())
    };
    let cgroups = format!("*/shoal-lab/{}/m1/*", lab.name);
    found.extend(listed(
        "cgroup",
        "find",
        &["/sys/fs/cgroup", "-type", "d", "-path", &cgroups],
    )?);
    found.extend(lab.shims("m1")?.iter().map(|pid| format!("shim {pid}")));
    for folder in [
        "containers",
        "volumes",
        "image/layers",
        "image/snapshots",
        "image/staging",
        "image/l",
    ] {
        found.extend(listed(
            "file",
            "find",
            &[
                &format!("{data}/{folder}"),
                "-mindepth",
                "1",
                "-maxdepth",
                "1",
            ],
        )?);
    }
    found.extend(listed(
        "file",
        "find",
        &[&exec, "-mindepth", "2", "-maxdepth", "2"],
    )?);
    for line in lab.on("m1", &["ip", "-o", "link"])?.ok()?.lines() {
        found.insert(format!(
            "link {}",
            line.split(':')
                .nth(1)
                .unwrap_or_default()
                .split('@')
                .next()
                .unwrap_or_default()
        ));
    }
    for line in lab.on("m1", &["nft", "list", "ruleset"])?.ok()?.lines() {
        // The output of `nft` has no changing counters or handles, but it contains the addresses
        // and ports of containers.
        found.insert(format!("rule {}", line.trim()));
    }
    Ok(found)
}
