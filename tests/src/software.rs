//! Real software and made-up advisories for scans, and syft's list for comparison.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufWriter;
use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};

use crate::command::{command, run, run_with_input};
use crate::lab::Lab;

/// Writes a Debian root file system as a tar archive. It has this machine's essential packages and `more`, with all
/// their dependencies. Returns the names of the packages.
pub fn write_debian(path: &str, more: &[&str]) -> anyhow::Result<BTreeSet<String>> {
    let packages = with_dependencies(more)?;
    let query = |option| {
        let mut query = command("dpkg-query", &[option]);
        query.args(&packages);
        run_with_input(query, b"")?.ok()
    };

    let listed = query("--listfiles")?;
    let lists = packages
        .iter()
        .map(|name| format!("/var/lib/dpkg/info/{name}.list"));
    let mut files = BTreeSet::new();
    for file in listed.lines().map(str::to_owned).chain(lists) {
        // Slim systems lack some files, and `/bin` may be a link.
        let file = Path::new(&file);
        if let (Some(folder), Some(name)) = (file.parent(), file.file_name())
            && file.symlink_metadata().is_ok()
        {
            files.insert(folder.canonicalize()?.join(name));
        }
    }

    let mut archive = tar::Builder::new(BufWriter::new(File::create(path)?));
    archive.follow_symlinks(false);
    for file in files {
        archive.append_path_with_name(&file, file.strip_prefix("/")?)?;
    }
    let status = format!("{path}.status");
    std::fs::write(&status, query("--status")? + "\n")?;
    archive.append_path_with_name(status, "var/lib/dpkg/status")?;
    archive.into_inner()?.into_inner()?;
    Ok(packages)
}

fn with_dependencies(more: &[&str]) -> anyhow::Result<BTreeSet<String>> {
    let format = "${Package}\t${binary:Package}\t${Essential}\t${Pre-Depends},${Depends}\n";
    let installed = run("dpkg-query", &["--show", "--showformat", format])?.ok()?;
    let rows = Vec::from_iter(
        installed
            .lines()
            .map(|line| Vec::from_iter(line.split('\t'))),
    );

    let essential = rows.iter().filter(|row| row[2] == "yes").map(|row| row[0]);
    let mut wanted = Vec::from_iter(essential.chain(more.iter().copied()));
    let mut packages = BTreeSet::new();
    while let Some(name) = wanted.pop() {
        if let Some(row) = rows.iter().find(|row| row[0] == name)
            && packages.insert(row[1].to_owned())
        {
            wanted.extend(
                row[3]
                    .split(',')
                    .filter_map(|one| one.trim().split([' ', ':']).next()),
            );
        }
    }
    Ok(packages)
}

fn syft_program() -> anyhow::Result<String> {
    std::env::var("SHOAL_SYFT").context("tests/run sets SHOAL_SYFT")
}

/// Returns syft's list of a saved image.
pub fn syft(archive: &str, format: &str) -> anyhow::Result<String> {
    let source = format!("docker-archive:{archive}");
    let mut syft = command(
        &syft_program()?,
        &["scan", "--quiet", "--output", format, &source],
    );
    syft.env("SYFT_CHECK_FOR_APP_UPDATE", "false");
    // Shoal computes no checksums of files either.
    syft.env("SYFT_FILE_METADATA_SELECTION", "none");
    run_with_input(syft, b"")?.ok()
}

/// Returns the current time for [`advisory`].
pub fn today() -> anyhow::Result<String> {
    run("date", &["--utc", "+%FT%TZ"])?.ok()
}

/// Returns a critical OSV record about all versions of a package before `fixed`.
pub fn advisory(id: &str, ecosystem: &str, package: &str, fixed: &str, modified: &str) -> Value {
    json!({
        "id": id,
        "modified": modified,
        "summary": format!("<b>Overflow</b> in {package}"),
        "severity": [{"type": "CVSS_V3", "score": "CVSS:3.1/AV:N/AC:L/PR:N/UI:N/S:U/C:H/I:H/A:H"}],
        "affected": [{
            "package": {"ecosystem": ecosystem, "name": package},
            "ranges": [{"type": "ECOSYSTEM", "events": [{"introduced": "0"}, {"fixed": fixed}]}],
        }],
    })
}

/// Gives `m1` an advisory about the Python package `kelp` before 2.0.
pub fn import_advisory(lab: &Lab, id: &str) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let record = advisory(id, "PyPI", "kelp", "2.0", &today()?);
    std::fs::write(folder.path().join("record.json"), record.to_string())?;

    let line = format!("advisory import {}", folder.path().display());
    lab.own_cli("m1", &line)?.ok().map(drop)
}
