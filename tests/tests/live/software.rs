//! The software in images, and scans of all that runs in a cluster.

use std::collections::BTreeSet;

use anyhow::ensure;
use shoal_tests::browser;
use shoal_tests::command::{command, run};
use shoal_tests::image::{busybox, entry};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::software::{import_advisory, syft, write_debian};
use shoal_tests::wait::until;

/// Returns the package URLs of one type in an SPDX document, without the differences of spelling.
fn urls(document: &str, kind: &str) -> BTreeSet<String> {
    let prefix = format!("pkg:{kind}/");
    let urls = document
        .split('"')
        .filter(|text| text.starts_with(&prefix) && text.contains('@'));
    urls.map(|url| {
        url.replace("\\u0026", "&")
            .replace("%3A", ":")
            .to_lowercase()
    })
    .collect()
}

#[test]
fn with_syft_no_debian_package_jar_or_go_release_is_missing() -> anyhow::Result<()> {
    let lab = Lab::up_with("software-syft", 1, 0, &["--no-cluster"])?;
    let dir = lab.dir();
    write_debian(&format!("{dir}/root.tar"), &[])?;
    let script = "cd $0 && mkdir opt && cp /usr/bin/cfssl $SHOAL_SYFT opt
        python3 -m zipfile -c web.war /usr/share/java/log4j-core.jar
        python3 -m zipfile -c opt/shop.ear web.war
        tar -rf root.tar opt";
    run("sh", &["-ec", script, &dir])?.ok()?;
    lab.ok("m1", &format!("import {dir}/root.tar real:1"))?;
    lab.ok("m1", &format!("save -o {dir}/image.tar real:1"))?;

    let ours = lab.own_cli("m1", "image sbom --format spdx real:1")?.ok()?;
    let theirs = syft(&format!("{dir}/image.tar"), "spdx-json")?;
    for (kind, least) in [("deb", 50), ("golang", 100), ("maven", 1)] {
        let ours = urls(&ours, kind);
        let mut theirs = urls(&theirs, kind);
        // syft also takes a note in libsystemd for a package, although that one is not installed.
        theirs.retain(|url| kind != "deb" || url.contains("arch="));

        let missing = Vec::from_iter(theirs.difference(&ours));
        ensure!(
            !theirs.is_empty() && missing.is_empty(),
            "{kind}: {missing:#?}"
        );
        // syft finds no modules in conda-forge's programs, and Debian builds its own without any.
        ensure!(kind == "golang" || ours == theirs, "{ours:#?}");
        ensure!(ours.len() >= least, "{ours:#?}");
    }

    let table = lab.own_cli("m1", "image sbom real:1")?;
    ensure!(
        table.out.contains("opt/shop.ear!/web.war!/log4j-core.jar") && table.err.is_empty(),
        "{table:?}"
    );
    lab.down()
}

/// Gives the tag `app:1` to an image with this version of the package `kelp`.
fn import_app(lab: &Lab, host: &str, version: &str) -> anyhow::Result<()> {
    let mut archive = Vec::new();
    let pinned = format!("kelp=={version}\n");
    entry(
        &mut archive,
        "requirements.txt",
        b'0',
        0o644,
        "",
        pinned.as_bytes(),
    )?;
    archive.extend(busybox()?);

    let path = format!("{}/app.tar", lab.dir());
    std::fs::write(&path, archive)?;
    lab.ok(host, &format!("import {path} app:1")).map(drop)
}

fn until_critical(lab: &Lab, count: usize) -> anyhow::Result<()> {
    let line =
        format!("vulnerabilities{{stack=\"\",service=\"old\",severity=\"critical\"}} {count}\n");
    until(60, &line, || {
        let page = lab
            .on("m1", &["curl", "-sS", "127.0.0.1:9323/metrics"])?
            .ok()?;
        ensure!(page.contains(&line), "{page}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn a_scan_of_services_follows_running_images_and_new_advisories() -> anyhow::Result<()> {
    let lab = Lab::up_with(
        "software-scan",
        1,
        1,
        &["--daemon-argument=--metrics-addr=127.0.0.1:9323"],
    )?;
    let shoal = |line: &str| lab.own_cli("m1", line);

    // The tag moves while the first service runs.
    for (service, version) in [("old", "1.0"), ("new", "2.0")] {
        import_app(&lab, "w1", version)?;
        let flags = "-d --no-resolve-image --constraint node.hostname==w1 --stop-signal KILL";
        shoal(&format!(
            "service create --name {service} {flags} app:1 sleep 1000"
        ))?
        .ok()?;
        until(60, "the package is found without advisories", || {
            let found = shoal(&format!("service scan --package KELP {service}"))?.ok()?;
            ensure!(found.contains(version) && found.contains("w1"), "{found}");
            Ok(())
        })?;
    }
    ensure!(shoal("service scan --fail-on low")?.code == 3);

    import_advisory(&lab, "CVE-2030-1")?;
    let found = shoal("service scan --id cve-2030-1 --fail-on critical")?;
    ensure!(
        found.code == 2 && found.out.contains("\nold ") && !found.out.contains("\nnew "),
        "{found:?}"
    );
    until_critical(&lab, 1)?;
    browser::run(
        "security.js",
        &command(&binary(), &["-H", &lab.socket("m1")]),
    )?;

    shoal("swarm update --image-exceptions CVE-2030-1=2200-01-01")?.ok()?;
    shoal("service scan --fail-on low")?.ok()?;
    until_critical(&lab, 0)?;

    // The manager needs no node for a new advisory.
    lab.shoal(&["kill", "w1", "-9"])?.ok()?;
    import_advisory(&lab, "CVE-2030-2")?;
    until_critical(&lab, 1)?;
    until(
        90,
        "each advisory has one event, and the node is a gap",
        || {
            let events = lab.ok("m1", "events --since 10m --until 0s -f event=vulnerable")?;
            ensure!(
                events.lines().count() == 2 && events.contains("ids=CVE-2030-2, name=old"),
                "{events}"
            );

            let found = shoal("service scan --fail-on low new")?;
            ensure!(
                found.code == 3 && found.err.contains("node w1"),
                "{found:?}"
            );
            Ok(())
        },
    )?;
    lab.down()
}
