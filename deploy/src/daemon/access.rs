//! Opens the ways for users that the cluster's settings ask for, while this node is a manager: the port for
//! certificates, and the dashboard's server.

use std::convert::Infallible;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use shoal_api::{LateListener, Listener, NodeControl as _, UserEndpoint};
use shoal_executor::Findings;
use shoal_proto::extension::access::{DASHBOARD, USERS_PORT};
use shoal_proto::spec::dashboard::AccessSpec;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::options::Settings;
use super::tls::endpoint;
use super::tls::policy::{NodeCell, Policy};
use crate::dashboard_server;

/// Time between two looks at the settings. A look costs less than to follow each change of a busy store.
const PERIOD: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

struct Access {
    node: NodeCell,
    settings: Settings,
    findings: Findings,
    listeners: mpsc::Sender<LateListener>,
    endpoint: watch::Sender<Option<UserEndpoint>>,
    shutdown: CancellationToken,
}

/// Returns the listeners for the API, and the one that new contexts name. `own` is that of the daemon's options.
pub(super) fn start(
    node: &NodeCell,
    settings: &Settings,
    own: Option<UserEndpoint>,
    findings: &Findings,
    shutdown: &CancellationToken,
) -> (
    mpsc::Receiver<LateListener>,
    watch::Receiver<Option<UserEndpoint>>,
) {
    let (listeners, opened) = mpsc::channel(1);
    // The option of one daemon takes precedence over the setting of the cluster.
    let has_own = own.is_some();
    let (endpoint, named) = watch::channel(own);
    let access = Access {
        node: Arc::clone(node),
        settings: settings.clone(),
        findings: findings.clone(),
        listeners,
        endpoint,
        shutdown: shutdown.clone(),
    };
    let work = async move {
        let port = |spec: &AccessSpec| spec.users_port.filter(|_| !has_own);
        let host = |spec: &AccessSpec| spec.dashboard_host.clone();
        tokio::join!(
            access.follow(USERS_PORT, port, |port| access.serve_users(port)),
            access.follow(DASHBOARD, host, |host| access.serve_dashboard(host)),
        )
    };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(work));
    (opened, named)
}

impl Access {
    /// Serves the present value of a setting, and starts again after a change or a failure.
    async fn follow<T: Clone + PartialEq, F: Future<Output = anyhow::Result<Infallible>>>(
        &self,
        label: &str,
        setting: impl Fn(&AccessSpec) -> Option<T>,
        serve: impl Fn(T) -> F,
    ) {
        let wanted = || setting(&self.node.get()?.manager()?.local().cluster()?.spec.access);
        loop {
            let value = wanted();
            let changed = async {
                while wanted() == value {
                    sleep(PERIOD).await;
                }
            };
            let work = async {
                while let Some(value) = value.clone() {
                    let Err(error) = serve(value).await;
                    self.report(label, Some(format!("{error:#}")));
                    sleep(RETRY_PAUSE).await;
                }
                pending().await
            };
            tokio::select! {
                () = changed => self.report(label, None),
                () = work => {}
            }
        }
    }

    fn report(&self, label: &str, error: Option<String>) {
        self.findings.change(|own| match error {
            Some(error) if own.access_errors.get(label) != Some(&error) => {
                tracing::warn!("{error}");
                own.access_errors.insert(label.to_owned(), error);
            }
            Some(_) => {}
            None => drop(own.access_errors.remove(label)),
        });
    }

    /// The API serves the listener until the result is dropped.
    async fn hand_over(&self, listener: Listener) -> anyhow::Result<DropGuard> {
        let closing = self.shutdown.child_token();
        let sent = self.listeners.send((listener, closing.clone())).await;
        sent.ok().context("the API has stopped")?;
        Ok(closing.drop_guard())
    }

    async fn serve_users(&self, port: u16) -> anyhow::Result<Infallible> {
        // Users reach the node at the address that it advertises.
        let advertised = self.node.get().and_then(|node| node.status().node_addr);
        let any: IpAddr = match advertised {
            Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        let socket = TcpListener::bind((any, port)).await;
        let socket = socket.with_context(|| format!("cannot open port {port} for users"))?;
        tracing::info!(port, "the API listens for users");

        let host = self.settings.users.advertised.clone().map(|one| one.host);
        let policy = Arc::new(Policy::for_users(host, Arc::clone(&self.node)));
        let _open = self.hand_over(Listener::Tls(socket, policy)).await?;
        let _named = Named::new(&self.endpoint, endpoint::at_port(port, &self.settings));
        self.report(USERS_PORT, None);
        pending().await
    }

    async fn serve_dashboard(&self, host: String) -> anyhow::Result<Infallible> {
        let folder = self.settings.engine.exec_root.join("dashboard");
        let (socket, folder) =
            bind_for_dashboard(&folder).context("cannot open the dashboard's socket")?;
        let _open = self.hand_over(Listener::Dashboard(socket)).await?;

        let mut command = tokio::process::Command::from(shoal_engine_sys::process::command(
            Path::new("/proc/self/exe"),
        ));
        command
            .arg0("shoal")
            .args([dashboard_server::VERB, &host])
            .current_dir(folder);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut server = command
            .kill_on_drop(true)
            .spawn()
            .context("cannot start the dashboard")?;

        // The server prints a line when it listens, and ends with its input.
        let _input = server.stdin.take();
        if let Some(output) = &mut server.stdout
            && output.read_u8().await.is_ok()
        {
            self.report(DASHBOARD, None);
        }
        let ended = server.wait_with_output().await?;
        match String::from_utf8_lossy(&ended.stderr).trim() {
            "" => bail!("the dashboard's server has ended ({})", ended.status),
            reason => bail!("cannot serve the dashboard: {reason}"),
        }
    }
}

/// Names a listener in new contexts until the value is dropped.
struct Named<'a>(&'a watch::Sender<Option<UserEndpoint>>);

impl<'a> Named<'a> {
    fn new(sender: &'a watch::Sender<Option<UserEndpoint>>, endpoint: UserEndpoint) -> Self {
        sender.send_replace(Some(endpoint));
        Self(sender)
    }
}

impl Drop for Named<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

/// Returns a socket with its folder. Only root can reach that folder, but a process that starts there needs no
/// privileges to connect.
fn bind_for_dashboard(private: &Path) -> std::io::Result<(UnixListener, PathBuf)> {
    let allow =
        |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
    let folder = private.join("open");
    std::fs::create_dir_all(&folder)?;
    allow(private, 0o700)?;
    allow(&folder, 0o711)?;

    // The whole path may be too long for a socket.
    let handle = std::fs::File::open(&folder)?;
    let path = format!(
        "/proc/self/fd/{}/{}",
        handle.as_raw_fd(),
        dashboard_server::SOCKET
    );
    // If an earlier socket stays, binding fails.
    let _ = std::fs::remove_file(&path);
    let socket = UnixListener::bind(&path)?;
    allow(path.as_ref(), 0o666)?;
    Ok((socket, folder))
}
