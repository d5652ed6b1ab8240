//! Opens the data of earlier releases (`tests/released`). Refuses the data of later ones, and an old level that is held.

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_proto::level::LEVEL;
use shoal_tests::command::run;
use shoal_tests::image;
use shoal_tests::lab::binary;
use shoal_tests::wait::until;

use super::host::{Daemon, Host};
use crate::upgrade::{checksums, released};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released");
const HELD: &str = "finish the upgrade with Shoal 0.5";
const BASE_LAYER: &str = "aa3ad94fdc7cdc45867d2d9bb0ff5ad746e8e96dff77e8c6819bed7dce159250";

/// Gives the daemon `a` the files of a sample, and the host the address in these files.
fn unpack(host: &Host, sample: &str) -> anyhow::Result<()> {
    ip(host, "address add 10.77.0.1/24 dev lo")?;
    extract(host, sample, &[])
}

/// Gives the daemon `a` the files of a sample. `selection` has further arguments for tar.
fn extract(host: &Host, sample: &str, selection: &[&str]) -> anyhow::Result<()> {
    let folder = host.path("a");
    std::fs::create_dir_all(&folder)?;
    let archive = format!("{SAMPLES}/{sample}.tar.gz");
    let words = [&["-xzf", &archive, "-C", &folder], selection].concat();
    run("tar", &words)?.ok().map(drop)
}

fn ip(host: &Host, line: &str) -> anyhow::Result<()> {
    let words = Vec::from_iter(["ip"].into_iter().chain(line.split(' ')));
    host.run(&words)?.ok().map(drop)
}

/// Connects the hosts, and gives them the addresses from 10.77.0.1 on.
fn connect(hosts: &[Host]) -> anyhow::Result<()> {
    let (first, others) = hosts.split_first().context("no host")?;
    ip(first, "link add eth0 type bridge")?;
    for (index, other) in others.iter().enumerate() {
        let peer = format!("peer name eth0 netns {}", other.name);
        ip(
            first,
            &format!("link add cable{index} up master eth0 type veth {peer}"),
        )?;
    }

    for (host, number) in hosts.iter().zip(1..) {
        ip(host, &format!("address add 10.77.0.{number}/24 dev eth0"))?;
        ip(host, "link set eth0 up")?;
    }
    Ok(())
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

/// Compares the cluster with the answers of the release that wrote the sample, which are in its `api.json`.
fn has_former_objects(host: &Host) -> anyhow::Result<()> {
    let before: Value = serde_json::from_slice(&std::fs::read(host.path("a/api.json"))?)?;
    let cluster = get(host, "/swarm")?;
    for field in ["ID", "Spec", "JoinTokens"] {
        ensure!(cluster[field] == before["/swarm"][field], "{cluster}");
    }

    for path in ["/services", "/secrets", "/configs", "/nodes"] {
        let list = get(host, path)?;
        let list = list.as_array().context("no list")?;
        for old in before[path].as_array().context("no list")? {
            let new = list.iter().find(|new| new["ID"] == old["ID"]);
            let new = new.with_context(|| format!("{old} is lost"))?;
            // A service that is in an update may be rolled back, because its containers are gone.
            let specs = [&old["Spec"], &old["PreviousSpec"]];
            ensure!(specs.contains(&&new["Spec"]), "{old} is now {new}");
        }
    }
    Ok(())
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

        let daemon = host.start("a", &[])?;
        shows(&daemon, "info", &format!("Level: {LEVEL}"))?;
        has_former_objects(&host).context(sample)?;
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
fn three_managers_of_the_fourth_release_are_upgraded_at_once() -> anyhow::Result<()> {
    let members = ["m1", "m2", "m3"];
    let mut hosts = Vec::new();
    for member in members {
        let host = Host::new(&format!("together-{member}"))?;
        let daemon = host.start("a", &[])?;
        daemon.load_image()?;
        daemon.stop()?;
        let selection = ["--strip-components=1", member];
        extract(&host, "67dc580/three-managers", &selection)?;
        hosts.push(host);
    }
    connect(&hosts)?;

    let daemons = std::thread::scope(|scope| {
        let starts = Vec::from_iter(
            hosts
                .iter()
                .map(|host| scope.spawn(move || host.start("a", &[]))),
        );
        anyhow::Result::<Vec<_>>::from_iter(starts.into_iter().map(crate::upgrade::finish))
    })?;

    let levels = vec![format!("Ready={LEVEL}"); hosts.len()].join("\n");
    for (daemon, host) in daemons.iter().zip(&hosts) {
        for (line, expected) in [
            ("info", &format!("Level: {LEVEL}")[..]),
            ("node ls --format {{.Status}}={{.Level}}", &levels),
            ("network inspect app", "10.99.0.0/24"),
            ("volume ls --cluster", "rows"),
            ("ps --format {{.Names}}", "web."),
        ] {
            shows(daemon, line, expected)?;
        }
        has_former_objects(host).with_context(|| daemon.log())?;

        let task = shoal(daemon, "ps -q --filter name=web.")?;
        let files = format!("exec {task} cat /run/secrets/word /page");
        shows(daemon, &files, "secret-textconfig text")?;
    }

    // Each manager takes a write, and the others learn of it.
    for (writer, member) in daemons.iter().zip(members) {
        let name = format!("from-{member}");
        shoal(writer, &format!("config create {name} /etc/passwd"))?;
        for reader in &daemons {
            shows(reader, "config ls", &name)?;
        }
    }

    shoal(&daemons[0], "service rm web db")?;
    for daemon in &daemons {
        until(30, "the tasks are removed", || {
            ensure!(daemon.line("ps -aq")?.is_empty());
            Ok(())
        })?;
    }
    daemons.into_iter().try_for_each(Daemon::stop)
}

#[test]
fn a_held_level_of_the_fourth_release_is_refused_and_stays_unchanged() -> anyhow::Result<()> {
    let host = Host::new("held")?;
    unpack(&host, "67dc580/manager-held")?;
    let before = checksums(&host.path("a/data/cluster"))?;

    let daemon = host.start("a", &[])?;
    shows(&daemon, "info -f {{.Swarm.Error}}", HELD)?;
    for line in ["node ls", "config ls", "config create new /etc/passwd"] {
        let said = daemon.docker(&Vec::from_iter(line.split(' ')))?.refused()?;
        ensure!(said.contains(HELD), "{line}: {said}");
    }

    // The engine runs without the cluster.
    daemon.load_image()?;
    daemon.line("run --rm IMAGE true")?;
    daemon.stop()?;
    assert_eq!(checksums(&host.path("a/data/cluster"))?, before);
    Ok(())
}

#[test]
fn with_previous_release_a_refused_level_rises_and_the_upgrade_goes_on() -> anyhow::Result<()> {
    let host = Host::new("finished")?;
    unpack(&host, "67dc580/manager-held")?;
    let link = host.dockerd()?;
    let start = |program: &str| {
        run("ln", &["-srf", program, &link])?.ok()?;
        host.start("a", &[])
    };

    let daemon = start(&binary())?;
    shows(&daemon, "info -f {{.Swarm.Error}}", HELD)?;
    daemon.stop()?;

    let daemon = start(&released()?)?;
    shows(&daemon, "config ls", "kept")?;
    shows(&daemon, "info", "Level: 4")?;
    shows(&daemon, "swarm update --hold-level=false", "updated")?;
    shows(&daemon, "info", "Level: 5")?;
    daemon.stop()?;

    let daemon = start(&binary())?;
    shows(&daemon, "info", &format!("Level: {LEVEL}"))?;
    shows(&daemon, "config ls", "kept")?;
    finish(daemon, &host)
}

#[test]
fn with_previous_release_a_backup_of_a_held_level_is_restored() -> anyhow::Result<()> {
    let host = Host::new("held-backup")?;
    unpack(&host, "67dc580/manager-held")?;
    let link = host.dockerd()?;
    let start = |program: &str| {
        run("ln", &["-srf", program, &link])?.ok()?;
        host.start("a", &[])
    };
    std::fs::write(host.path("passphrase"), "a long passphrase")?;
    let files = format!(
        "--passphrase-file {} {}",
        host.path("passphrase"),
        host.path("backup")
    );

    let daemon = start(&released()?)?;
    shows(&daemon, "config ls", "kept")?;
    shoal(&daemon, &format!("swarm backup {files}"))?;
    shoal(&daemon, "swarm leave --force")?;
    daemon.stop()?;

    let daemon = start(&binary())?;
    shoal(
        &daemon,
        &format!("swarm restore --advertise-addr 10.77.0.1 {files}"),
    )?;
    shows(&daemon, "info", &format!("Level: {LEVEL}"))?;
    shows(&daemon, "config ls", "kept")?;
    finish(daemon, &host)
}

#[test]
fn a_manager_of_the_fifth_release_keeps_its_guards_notes_and_ports() -> anyhow::Result<()> {
    let host = Host::new("fifth")?;
    unpack(&host, "51a22a6/manager")?;

    let daemon = host.start("a", &[])?;
    shows(&daemon, "info", &format!("Level: {LEVEL}"))?;
    let history = "/shoal/v1/stacks/shop/history";
    for (path, field, expected) in [
        (history, "/0/ChangeMessage", "open the office"),
        (history, "/0/ClaimedAuthor", "ann@laptop"),
        ("/shoal/v1/routes", "/Routes/0/Host", "dash.test"),
        ("/swarm", "/Spec/Labels/shoal.store-secrets", "all"),
        (
            "/services/shop_office",
            "/Spec/Labels/shoal.route-failure-share",
            "25%",
        ),
    ] {
        let found = get(&host, path)?;
        ensure!(found.pointer(field) == Some(&expected.into()), "{found}");
    }
    shows(&daemon, "user ls", "viewer")?;

    until(30, "the stored ports are served", || {
        let listeners = host.run(&["ss", "-ltn"])?.ok()?;
        ensure!(listeners.contains(":2376 "), "{listeners}");

        let curl = "curl -ski -m 5 --noproxy * --connect-to ::10.77.0.1: https://office.test";
        let answer = host.run(&Vec::from_iter(curl.split(' ')))?.ok()?;
        ensure!(answer.contains(" 401"), "no password is needed: {answer}");
        Ok(())
    })
    .with_context(|| daemon.log())?;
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
