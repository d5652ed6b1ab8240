//! Opens the data of earlier releases (`tests/released`), and refuses the data of later ones.

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_proto::level::LEVEL;
use shoal_tests::command::run;
use shoal_tests::image;
use shoal_tests::lab::binary;
use shoal_tests::wait::until;

use super::host::{Daemon, Host};
use crate::upgrade::checksums;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released");
const BASE_LAYER: &str = "aa3ad94fdc7cdc45867d2d9bb0ff5ad746e8e96dff77e8c6819bed7dce159250";

/// Gives the daemon `a` the files of a sample, and the host the address in these files.
fn unpack(host: &Host, sample: &str) -> anyhow::Result<()> {
    host.run(&["ip", "address", "add", "10.77.0.1/24", "dev", "lo"])?
        .ok()?;
    std::fs::create_dir_all(host.path("a"))?;
    let archive = format!("{SAMPLES}/{sample}.tar.gz");
    run("tar", &["-xzf", &archive, "-C", &host.path("a")])?
        .ok()
        .map(drop)
}

/// Runs a command of Shoal's client. `line` is split at spaces.
fn shoal(daemon: &Daemon<'_>, line: &str) -> anyhow::Result<String> {
    let mut args = vec!["-H", &daemon.socket];
    args.extend(line.split(' '));
    run(&binary(), &args)?.ok()
}

/// Waits until the output of a command contains a text.
fn shows(daemon: &Daemon<'_>, line: &str, expected: &str) -> anyhow::Result<()> {
    let shown = until(30, &format!("{line} shows {expected}"), || {
        let said = shoal(daemon, line)?;
        ensure!(said.contains(expected), "{said}");
        Ok(())
    });
    shown.map(drop).with_context(|| daemon.log())
}

fn get(host: &Host, path: &str) -> anyhow::Result<Value> {
    let version = if path.starts_with("/shoal/") {
        ""
    } else {
        "/v1.51"
    };
    let url = format!("http://localhost{version}{path}");
    let answer = run(
        "curl",
        &["-fsS", "--unix-socket", &host.path("a.sock"), &url],
    )?;
    Ok(serde_json::from_str(&answer.ok()?)?)
}

/// Stops the daemon without the wait for containers that ignore SIGTERM.
fn finish(daemon: Daemon<'_>, host: &Host) -> anyhow::Result<()> {
    shoal(&daemon, "swarm leave --force")?;
    for container in get(host, "/containers/json")?
        .as_array()
        .context("no list")?
    {
        daemon.ok(&["rm", "-f", container["Id"].as_str().context("no id")?])?;
    }
    daemon.stop()
}

#[test]
fn a_data_root_of_the_first_release_opens_and_runs() -> anyhow::Result<()> {
    let host = Host::new("released")?;
    unpack(&host, "485eb5d/data-root")?;
    let program = format!("a/data/image/layers/{BASE_LAYER}/files/bin/busybox");
    std::fs::copy("/bin/busybox", host.path(&program))?;

    let daemon = host.start("a", &[])?;
    for (line, expected) in [
        ("image inspect committed:1 -f {{.Id}}", "fdb046cf6047"),
        ("volume inspect data1 -f {{.Labels.keep}}", "yes"),
        ("network inspect local1", "172.30.5.0/24"),
        ("network inspect front", "10.99.0.0/24"),
        ("container inspect c3 -f {{.State.ExitCode}}", "3"),
        ("logs c3", "out"),
        ("exec c1 cat /data/f", "kept"),
        ("info", &format!("Level: {LEVEL}")),
        ("node ls --format {{.Level}}", &LEVEL.to_string()),
        ("service scale -d web=4", "web"),
        ("ps --format {{.Names}}", "web.4"),
    ] {
        shows(&daemon, line, expected)?;
    }
    let task = shoal(&daemon, "ps -q --filter name=web.4")?;
    let files = format!("exec {task} cat /run/secrets/s1 /etc/c1");
    shows(&daemon, &files, "secret-textconfig text")?;
    finish(daemon, &host)
}

#[test]
fn managers_of_the_first_release_keep_their_objects() -> anyhow::Result<()> {
    for sample in ["485eb5d/manager-log-only", "485eb5d/manager-with-snapshot"] {
        let host = Host::new("stored")?;
        let daemon = host.start("a", &[])?;
        daemon.load_image()?;
        daemon.ok(&["tag", image::NAME, "bb:latest"])?;
        daemon.stop()?;
        unpack(&host, sample)?;
        let before: Value = serde_json::from_slice(&std::fs::read(host.path("a/api.json"))?)?;

        let daemon = host.start("a", &[])?;
        shows(&daemon, "info", &format!("Level: {LEVEL}"))?;
        let cluster = get(&host, "/swarm")?;
        for field in ["ID", "Spec", "JoinTokens"] {
            ensure!(cluster[field] == before["/swarm"][field], "{cluster}");
        }
        for path in ["/services", "/secrets", "/configs", "/nodes"] {
            let list = get(&host, path)?;
            let list = list.as_array().context("no list")?;
            for old in before[path].as_array().context("no list")? {
                let new = list.iter().find(|new| new["ID"] == old["ID"]);
                let new = new.with_context(|| format!("{sample} lost {old}"))?;
                // One service is in an update, which may be rolled back because its containers are gone.
                let specs = [&old["Spec"], &old["PreviousSpec"]];
                ensure!(
                    specs.contains(&&new["Spec"]),
                    "{sample}: {old} is now {new}"
                );
            }
        }
        finish(daemon, &host)?;
    }
    Ok(())
}

#[test]
fn a_manager_of_the_second_release_keeps_its_objects() -> anyhow::Result<()> {
    let host = Host::new("second")?;
    unpack(&host, "57f86ad/manager")?;

    let daemon = host.start("a", &[])?;
    for (line, expected) in [
        ("info", &format!("Level: {LEVEL}")[..]),
        ("network inspect overlay-57f86ad", "bt9z90bummtn"),
        ("secret inspect secret-57f86ad", "axtkzs94v5nm"),
        ("service inspect web -f {{.Spec.Labels.tier}}", "web"),
        ("node inspect self -f {{.Spec.Labels.n}}", "25"),
    ] {
        shows(&daemon, line, expected)?;
    }
    finish(daemon, &host)
}

#[test]
fn a_manager_of_the_third_release_keeps_its_journal_and_its_settings() -> anyhow::Result<()> {
    let host = Host::new("third")?;
    unpack(&host, "a0e6682/manager-with-journal")?;

    let daemon = host.start("a", &[])?;
    shows(&daemon, "info", &format!("Level: {LEVEL}"))?;
    for (path, field, expected) in [
        ("/swarm", "/Spec/Labels/shoal.image-policy", "refuse"),
        (
            "/services/ledger",
            "/Spec/Labels/shoal.volume-affinity",
            "required",
        ),
        (
            "/services/versions",
            "/Spec/TaskTemplate/ContainerSpec/Env/0",
            "V=3",
        ),
    ] {
        let found = get(&host, path)?;
        ensure!(found.pointer(field) == Some(&expected.into()), "{found}");
    }
    shows(&daemon, "stack history shop", "shop_prepare")?;
    shows(&daemon, "user ls", "deployer")?;
    finish(daemon, &host)
}

#[test]
fn a_manager_of_the_fourth_release_keeps_its_targets_routes_and_receivers() -> anyhow::Result<()> {
    let host = Host::new("fourth")?;
    unpack(&host, "67dc580/manager")?;

    let daemon = host.start("a", &[])?;
    shows(&daemon, "info", &format!("Level: {LEVEL}"))?;
    for (path, field, expected) in [
        ("/shoal/v1/backup-targets", "/0/Keep", "14d,0w,12m"),
        ("/shoal/v1/backup-targets", "/0/Services/0", "notes"),
        ("/shoal/v1/stacks/shop/history", "/2/Author", "unix:0"),
        ("/shoal/v1/receivers", "/0/Name", "team"),
        ("/shoal/v1/routes", "/Routes/1/RedirectsTo", "site.test"),
        (
            "/shoal/v1/routes",
            "/Routes/0/Certificate/Issuer",
            "cluster",
        ),
    ] {
        let found = get(&host, path)?;
        ensure!(found.pointer(field) == Some(&expected.into()), "{found}");
    }
    finish(daemon, &host)
}

#[test]
fn folders_of_a_later_release_are_refused_and_stay_unchanged() -> anyhow::Result<()> {
    let host = Host::new("later")?;
    let refusal = "a newer release of Shoal wrote it in format 99";

    // The engine runs without the cluster.
    unpack(&host, "485eb5d/manager-log-only")?;
    host.write("a/data/cluster/format", "99")?;
    let before = checksums(&host.path("a/data/cluster"))?;
    let daemon = host.start("a", &[])?;
    shows(&daemon, "info", refusal)?;
    daemon.stop()?;
    ensure!(checksums(&host.path("a/data/cluster"))? == before);

    let daemon = host.words(&host.dockerd()?, "a", &[]);
    let data = host.path("a/data");
    let registry = [&binary(), "registry", "--data-root", &data].map(str::to_owned);
    for (folder, program) in [
        ("a/data", &daemon[..]),
        ("a/exec", &daemon[..]),
        ("a/data", &registry[..]),
    ] {
        let file = format!("{folder}/format");
        let format = std::fs::read_to_string(host.path(&file))?;
        host.write(&file, "99")?;
        let before = checksums(&data)?;
        let limited = [&["timeout", "20"].map(str::to_owned), program].concat();
        let said = host.run(&limited)?.refused()?;
        ensure!(said.contains(refusal), "{folder}: {said}");
        ensure!(checksums(&data)? == before);
        host.write(&file, &format)?;
    }
    Ok(())
}
