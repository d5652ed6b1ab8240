//! Cooperation with systemd, if it has started the daemon: when the daemon is ready, how long it needs to
//! stop, and whether the whole machine stops.

use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::time::Duration;

use shoal_engine::Engine;
use tokio::process::Command;
use tokio::time::timeout;

const SOCKET: &str = "NOTIFY_SOCKET";
/// Longest time for which containers that do not start delay the units after the daemon.
const BOOT_LIMIT: Duration = Duration::from_secs(60);
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
const EXTENSION_INTERVAL: Duration = Duration::from_secs(10);

/// Reports that the daemon is ready, once the containers with restart policies run. Later units may use them.
pub(super) async fn report_ready(engine: Engine) {
    let _ = timeout(BOOT_LIMIT, engine.booted()).await;
    notify("READY=1");
}

/// Returns whether the machine is going to reboot or to power off. Containers that outlived the daemon
/// would then be killed without their stop signals and timeouts, after the network is gone.
pub(super) async fn is_shutting_down() -> bool {
    if std::env::var_os(SOCKET).is_none() {
        return false;
    }
    let mut command = Command::new("systemctl");
    // systemctl would report its own exit to the socket.
    command.arg("is-system-running").env_remove(SOCKET);
    let answer = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let answer = timeout(ANSWER_LIMIT, answer).await;
    matches!(answer, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
}

/// Runs `work`, and keeps systemd from killing the daemon meanwhile.
pub(super) async fn asking_for_time(work: impl Future<Output = ()>) {
    let mut work = std::pin::pin!(work);
    let extension = (6 * EXTENSION_INTERVAL).as_micros();
    loop {
        notify(&format!("EXTEND_TIMEOUT_USEC={extension}"));
        if timeout(EXTENSION_INTERVAL, &mut work).await.is_ok() {
            return;
        }
    }
}

fn notify(message: &str) {
    let Some(path) = std::env::var_os(SOCKET) else {
        return;
    };
    let sent = UnixDatagram::unbound().and_then(|socket| socket.send_to(message.as_bytes(), &path));
    if let Err(error) = sent {
        tracing::warn!(%error, message, "cannot notify the service manager");
    }
}
