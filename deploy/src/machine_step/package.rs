//! Installs Shoal's Debian package, and packs the installed one again, because its file is usually gone.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::system::{self, run};

const NAME: &str = "shoal";

/// Fields of dpkg's database that no package has.
const DATABASE_FIELDS: [&str; 3] = ["Status:", "Conffiles:", "Config-Version:"];

/// Seconds for which another dpkg is awaited, such as that of unattended upgrades.
const LOCK_WAIT_S: u32 = 90;

pub(super) async fn install(file: &str) -> anyhow::Result<()> {
    // The package's own restart would wait for a daemon that hangs.
    let command = [
        "SYSTEMD_OFFLINE=1",
        "LC_ALL=C",
        "dpkg",
        "--install",
        "--force-confold",
        file,
    ];
    for _ in 0..LOCK_WAIT_S {
        match run("env", &command).await {
            // dpkg has no exit status for this case.
            Err(error) if error.to_string().contains("locked by another process") => {}
            result => return result.map(drop),
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    run("env", &command).await.map(drop)
}

/// The package lacks the files in `/etc`. dpkg would take the admin's version for the original, and replace it later.
pub(super) async fn repack(file: &Path) -> anyhow::Result<()> {
    let root = file.with_extension("root");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    let control = root.join("DEBIAN");
    fs::create_dir_all(&control)?;

    for path in run("dpkg-query", &["--listfiles", NAME]).await?.lines() {
        let relative = path
            .strip_prefix('/')
            .filter(|_| !path.starts_with("/etc/"));
        if let Some(relative) = relative.filter(|_| Path::new(path).is_file()) {
            let copy = root.join(relative);
            copy.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::copy(path, copy)?;
        }
    }
    for name in run("dpkg-query", &["--control-list", NAME]).await?.lines() {
        let text = run("dpkg-query", &["--control-show", NAME, name]).await?;
        fs::write(control.join(name), text + "\n")?;
        fs::set_permissions(control.join(name), Permissions::from_mode(0o755))?;
    }
    let status = run("dpkg-query", &["--status", NAME]).await?;
    fs::write(control.join("control"), control_of(&status))?;

    let part = file.with_extension("part");
    run(
        "dpkg-deb",
        &[
            "-Znone",
            "--build",
            &root.to_string_lossy(),
            &part.to_string_lossy(),
        ],
    )
    .await?;
    system::rename(&part, file)?;
    Ok(fs::remove_dir_all(&root)?)
}

fn control_of(status: &str) -> String {
    let mut is_kept = true;
    let mut control = String::new();
    for line in status.lines() {
        if !line.starts_with(' ') {
            is_kept = !DATABASE_FIELDS.iter().any(|field| line.starts_with(field));
        }
        if is_kept {
            control.extend([line, "\n"]);
        }
    }
    control
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_of_the_database_are_dropped_with_their_further_lines() {
        let status = "Package: shoal\nStatus: install ok installed\nConffiles:\n /etc/shoal/daemon.json 8a80\nDescription: a\n b";
        assert_eq!(control_of(status), "Package: shoal\nDescription: a\n b\n");
    }
}
