//! Lets commands share one login, through a master connection of `ssh` that outlives them.
//!
//! ## Design notes
//! - A login takes several round trips, and `ufw limit ssh` refuses the sixth one in 30 s.
//! - The socket is named after the whole configuration that `ssh -G` prints. ssh's own `%C` is equal for two machines
//!   with one private address behind different proxies, and for logins with different keys.
//! - A user's own `ControlPath` stays in force: that master may be the only way past a second factor.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::session;
use super::shell::OPTIONS;

/// With the value `0`, each connection logs in.
const VARIABLE: &str = "SHOAL_SHARE_SSH";

/// Longer than the 30 s in which ufw counts logins.
const IDLE_LIFE: &str = "-oControlPersist=60";

/// The configuration can run programs and look up names.
const CONFIGURATION_LIMIT: Duration = Duration::from_secs(5);

/// Returns the options for the login that the arguments of `ssh` describe. Returns none if it cannot be shared.
pub(super) async fn options(arguments: &[String]) -> Vec<String> {
    let Some(socket) = socket(arguments).await else {
        return Vec::new();
    };
    let path = format!("-oControlPath={}", socket.display());
    let options = ["-oControlMaster=auto", IDLE_LIFE, &path];
    Vec::from_iter(options.into_iter().chain(OPTIONS).map(str::to_owned))
}

/// Lets a shared login end with its open connections. The next connection logs in again.
pub(super) async fn end(options: &[String], arguments: &[String]) {
    let mut ssh = session::ssh();
    ssh.args(["-O", "stop"]).args(options).args(arguments);
    let ended = ssh.stdin(Stdio::null()).kill_on_drop(true).output();
    // The login may have ended already.
    let _ = tokio::time::timeout(CONFIGURATION_LIMIT, ended).await;
}

async fn socket(arguments: &[String]) -> Option<PathBuf> {
    if std::env::var_os(VARIABLE).is_some_and(|value| value == "0") {
        return None;
    }
    let mut ssh = session::ssh();
    ssh.arg("-G").args(arguments);
    let printed = ssh.stdin(Stdio::null()).kill_on_drop(true).output();
    let printed = tokio::time::timeout(CONFIGURATION_LIMIT, printed).await;
    let name = socket_name(&String::from_utf8_lossy(&printed.ok()?.ok()?.stdout))?;

    // The path of a socket has at most 104 bytes, which the user's folder for temporary files may exceed.
    let user = rustix::process::geteuid().as_raw();
    let folder = PathBuf::from(format!("/tmp/shoal-logins-{user}"));
    is_private(&folder, user).then(|| folder.join(name))
}

/// Returns `None` if the text is no configuration, or if the user shares logins already.
fn socket_name(configuration: &str) -> Option<String> {
    let has = |key| configuration.lines().any(|line| line.starts_with(key));
    let digest = Sha256::digest(configuration);
    let name = digest.iter().take(16).map(|byte| format!("{byte:02x}"));
    (has("hostname ") && !has("controlpath ")).then(|| name.collect())
}

/// Creates the folder. Another user may have done so first, and a socket of that user would receive all requests.
fn is_private(folder: &Path, user: u32) -> bool {
    // The check below also covers a failure.
    let _ = std::fs::DirBuilder::new().mode(0o700).create(folder);
    let found = folder.symlink_metadata();
    found.is_ok_and(|found| found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn each_configuration_has_its_own_socket_unless_the_user_has_one() {
        let behind = |proxy| socket_name(&format!("hostname 10.0.0.1\nproxyjump {proxy}\n"));
        assert_ne!(behind("a").unwrap(), behind("b").unwrap());
        assert_eq!(socket_name("hostname a\ncontrolpath /home/me/a\n"), None);
        assert_eq!(socket_name(""), None);
    }

    #[test]
    fn only_a_folder_that_nobody_else_can_enter_is_used() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("logins");
        let user = rustix::process::geteuid().as_raw();
        assert!(is_private(&folder, user));
        assert!(!is_private(&folder, user + 1));

        symlink(&folder, parent.path().join("link")).unwrap();
        assert!(!is_private(&parent.path().join("link"), user));
        std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o733)).unwrap();
        assert!(!is_private(&folder, user));
    }
}
