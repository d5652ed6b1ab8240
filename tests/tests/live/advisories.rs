//! Tests advisories and `image scan`.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};
use shoal_tests::command::{run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

const PACKAGES: &str = "Package: libkelp1
Status: install ok installed
Source: kelp
Version: 1.0-1
Architecture: all
";

/// Writes a current record about `kelp` into a folder of its own, and returns the folder.
fn write_record(lab: &Lab, id: &str, ecosystem: &str) -> anyhow::Result<String> {
    let record = json!({
        "id": id,
        "modified": run("date", &["-u", "+%FT%TZ"])?.ok()?,
        "database_specific": {"severity": "HIGH"},
        "affected": [{
            "package": {"ecosystem": ecosystem, "name": "kelp"},
            "ranges": [{"type": "ECOSYSTEM", "events": [{"introduced": "0"}, {"fixed": "1.0-2"}]}],
        }],
    });

    let folder = format!("{}/{id}", lab.dir());
    fs::create_dir(&folder)?;
    fs::write(format!("{folder}/record.json"), record.to_string())?;
    Ok(folder)
}

fn import_image(lab: &Lab, host: &str) -> anyhow::Result<()> {
    let mut tar = Vec::new();
    for (name, text) in [
        ("etc/os-release", "ID=debian\nVERSION_ID=12\n"),
        ("var/lib/dpkg/status", PACKAGES),
    ] {
        image::entry(&mut tar, name, b'0', 0o644, "", text.as_bytes())?;
    }
    tar.extend([0; 1024]);

    let import = lab.docker_command(host, &["import", "-", "sea/kelp"]);
    run_with_input(import, &tar)?.ok().map(drop)
}

fn await_sets(lab: &Lab, host: &str, expected: &str) -> anyhow::Result<()> {
    until(90, &format!("{host} has {expected}"), || {
        let sets = lab
            .own_cli(host, "advisory ls --format {{.Ecosystem}}={{.Advisories}}")?
            .ok()?;
        ensure!(sets.replace('\n', " ") == expected, "{sets}");
        Ok(())
    })?;
    Ok(())
}

#[test]
fn imports_and_removals_reach_all_managers_and_serve_workers() -> anyhow::Result<()> {
    let lab = Lab::up("advisories", 3, 1)?;
    let import = |host, folder: &str| lab.own_cli(host, &format!("advisory import {folder}"));
    let scan = |flags: &str| lab.own_cli("w1", &format!("image scan --fail-on {flags} sea/kelp"));
    import_image(&lab, "w1")?;
    let unchecked = scan("high")?;
    ensure!(
        unchecked.code == 3 && unchecked.err.contains("no advisories"),
        "{unchecked:?}"
    );

    let debian = write_record(&lab, "CVE-2030-1", "Debian:12")?;
    let python = write_record(&lab, "CVE-2030-2", "PyPI")?;
    std::thread::scope(|scope| {
        scope.spawn(|| import("m1", &debian).unwrap().ok().unwrap());
        scope.spawn(|| import("m2", &python).unwrap().ok().unwrap());
    });
    for host in ["m1", "m2", "m3"] {
        await_sets(&lab, host, "Debian:12=1 PyPI=1")?;
    }

    let found = scan("high")?;
    let words = Vec::from_iter(found.out.split_whitespace()).join(" ");
    ensure!(found.code == 2, "{found:?}");
    ensure!(
        words.contains("CVE-2030-1 high libkelp1 1.0-1 1.0-2"),
        "{words}"
    );
    let sarif: Value = serde_json::from_str(&scan("critical --format sarif")?.ok()?)?;
    assert_eq!(sarif["runs"][0]["results"][0]["ruleId"], "CVE-2030-1");

    let file = format!("{}/exceptions", lab.dir());
    fs::write(&file, "CVE-2030-1=2200-01-01\nCVE-2030-9=2020-01-01\n")?;
    let excepted = scan(&format!("high --exceptions {file}"))?;
    ensure!(
        excepted.code == 0 && excepted.err.contains("CVE-2030-9 expired"),
        "{excepted:?}"
    );

    let broken = write_record(&lab, "CVE-2030-3", "npm")?;
    fs::write(format!("{broken}/short.json"), "{")?;
    ensure!(import("m1", &broken)?.refused()?.contains("short.json"));

    lab.shoal(&["kill", "m3", "-9"])?.ok()?;
    lab.own_cli("m2", "advisory rm PyPI")?.ok()?;
    let partial = import("m1", &write_record(&lab, "CVE-2030-4", "Go")?)?;
    ensure!(
        partial.err.contains("m3 gets the change later"),
        "{partial:?}"
    );

    lab.shoal(&["start", "m3"])?.ok()?;
    until(60, "w1 is promoted", || {
        lab.ok("m1", "node promote w1").map(drop)
    })?;
    for host in ["m3", "w1", "m1", "m2"] {
        await_sets(&lab, host, "Debian:12=1 Go=1")?;
    }

    assert_eq!(scan("high")?.code, 2);
    lab.own_cli("w1", "advisory rm CVE-2030-1")?.ok()?;
    assert_eq!(scan("high")?.code, 3);
    lab.down()
}

#[test]
fn the_daemon_downloads_on_schedule_and_on_request() -> anyhow::Result<()> {
    let options = [
        "--no-cluster",
        "--daemon-argument=--advisory-source=http://ann:secret@127.0.0.1:8099",
        "--daemon-argument=--advisory-ecosystems=Debian",
        "--daemon-argument=--advisory-update-every=1s",
    ];
    let lab = Lab::up_with("osv", 1, 0, &options)?;
    let site = format!("{}/site", lab.dir());
    for (id, folder, ecosystem) in [("A", "Debian", "Debian:12"), ("B", "npm", "npm")] {
        let records = write_record(&lab, id, ecosystem)?;
        let zip = format!("{site}/{folder}/all.zip");
        fs::create_dir_all(format!("{site}/{folder}"))?;
        run("python3", &["-m", "zipfile", "-c", &zip, &records])?.ok()?;
    }

    lab.load_image(&["m1"])?;
    let server = format!("{} httpd -f -p 127.0.0.1:8099 -h /site", image::NAME);
    lab.ok(
        "m1",
        &format!("run -d --network host -v {site}:/site {server}"),
    )?;
    await_sets(&lab, "m1", "Debian:12=1")?;

    let update = |names| lab.own_cli("m1", &format!("advisory update {names}"));
    assert_eq!(update("")?.ok()?, "Debian: 0 imported, 1 already known");
    let error = update("Go npm")?.refused()?;
    ensure!(
        error.contains("Go/all.zip") && error.contains("404"),
        "{error}"
    );
    ensure!(!error.contains("secret"), "{error}");

    check_repeated_downloads(&lab, &format!("{site}/npm/all.zip"))?;

    fs::write(format!("{site}/npm/all.zip"), "PK, cut short")?;
    ensure!(update("npm")?.refused()?.contains("damaged"));
    await_sets(&lab, "m1", "Debian:12=1 npm=1")?;
    lab.down()
}

/// `zip` has the record `B`, and the daemon has downloaded it.
fn check_repeated_downloads(lab: &Lab, zip: &str) -> anyhow::Result<()> {
    let update = || lab.own_cli("m1", "advisory update npm");
    let records = format!("{}/B", lab.dir());
    fs::write(format!("{records}/short.json"), "{")?;
    run("python3", &["-m", "zipfile", "-c", zip, &records])?.ok()?;
    let first = update()?;
    ensure!(first.err.contains("skipped B/short.json"), "{first:?}");
    assert_eq!(first.ok()?, "npm: 0 imported, 1 already known, 1 skipped");

    // The server makes its ETag of the file's size and time, so a download of these blanks would fail.
    let good = fs::read(zip)?;
    let modified = fs::metadata(zip)?.modified()?;
    let replace = |bytes: &[u8]| -> std::io::Result<()> {
        fs::write(zip, bytes)?;
        fs::File::open(zip)?.set_modified(modified)
    };
    replace(&b" ".repeat(good.len()))?;
    assert_eq!(
        update()?.ok()?,
        "npm: 0 imported, 1 already known, 1 skipped"
    );

    replace(&good)?;
    lab.own_cli("m1", "advisory rm npm")?.ok()?;
    assert_eq!(
        update()?.ok()?,
        "npm: 1 imported, 0 already known, 1 skipped"
    );
    Ok(())
}
