//! Connects this process's standard streams, signals and terminal size to a container or an exec
//! process in the foreground.

use std::io::Write as _;

use anyhow::Context as _;
use shoal_cli_client::Client;
use shoal_cli_client::stream::{Channel, Demultiplexer, Hijacked, Source};
use shoal_render::exit::silent;
use shoal_render::terminal::{self, DetachFilter, RawMode};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};

/// How the standard streams are connected to a container or an exec process.
#[derive(Debug)]
pub(crate) struct Streams {
    /// Whether standard input is sent to the remote process.
    pub(crate) stdin: bool,
    /// Whether the remote process has a terminal. If so, its output is not multiplexed, and the
    /// local terminal is put into raw mode.
    pub(crate) tty: bool,
    /// Key sequence that detaches, as the bytes that the terminal sends.
    pub(crate) detach_keys: Vec<u8>,
}

/// Reason why copying the streams ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The daemon closed the connection.
    Closed,
    /// The user typed the detach keys.
    Detached,
}

/// Copies the streams until the daemon closes the connection or the user detaches.
pub(crate) async fn copy(hijacked: Hijacked, streams: Streams) -> anyhow::Result<Ended> {
    let (reader, writer) = tokio::io::split(hijacked.stream);
    let raw = if streams.stdin && streams.tty {
        RawMode::enter()?
    } else {
        None
    };
    let output = copy_output(Source::Hijacked(reader), !streams.tty);
    let ended = tokio::select! {
        ended = output => ended.map(|()| Ended::Closed),
        () = copy_input(writer, streams) => Ok(Ended::Detached),
    };
    drop(raw);
    ended
}

/// Sends standard input to the daemon. Returns only when the user detaches.
async fn copy_input(mut writer: impl AsyncWrite + Unpin, streams: Streams) {
    if !streams.stdin {
        return std::future::pending().await;
    }

    let mut chunks = terminal::stdin_chunks();
    let mut filter = streams.tty.then(|| DetachFilter::new(streams.detach_keys));
    while let Some(chunk) = chunks.recv().await {
        let (passed, detached) = match &mut filter {
            Some(filter) => filter.push(&chunk),
            None => (chunk.into(), false),
        };
        // Writing fails after the remote process has exited. Do not return then, because the caller
        // would stop copying the output, whose last part may still arrive.
        if writer.write_all(&passed).await.is_err() || writer.flush().await.is_err() {
            return std::future::pending().await;
        }
        if detached {
            return;
        }
    }

    let _ = writer.shutdown().await;
    std::future::pending().await
}

/// Copies output of the daemon to this process's standard output and standard error.
pub(crate) async fn copy_output(mut source: Source, multiplexed: bool) -> anyhow::Result<()> {
    let mut demultiplexer = Demultiplexer::default();
    let mut printer = Printer::default();
    while let Some(chunk) = source.chunk().await? {
        if multiplexed {
            demultiplexer.push(&chunk);
        } else {
            printer.push(Channel::Stdout, &chunk)?;
        }
        while let Some((channel, data)) = demultiplexer.next_frame()? {
            printer.push(channel, &data)?;
        }
        printer.flush()?;
    }
    Ok(())
}

/// Gathers frames for standard output or standard error, so that many lines share a system call.
#[derive(Default)]
pub(crate) struct Printer {
    is_stderr: bool,
    gathered: Vec<u8>,
}

impl Printer {
    /// Fails for an error of the daemon.
    pub(crate) fn push(&mut self, channel: Channel, data: &[u8]) -> anyhow::Result<()> {
        if channel == Channel::SystemError {
            self.flush()?;
            let text = String::from_utf8_lossy(data);
            anyhow::bail!("error from daemon in stream: {text}");
        }
        if self.is_stderr != (channel == Channel::Stderr) || self.gathered.len() >= 64 << 10 {
            self.flush()?;
            self.is_stderr = channel == Channel::Stderr;
        }
        self.gathered.extend_from_slice(data);
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> std::io::Result<()> {
        if self.is_stderr {
            std::io::stderr().write_all(&self.gathered)?;
        } else {
            let mut stdout = std::io::stdout().lock();
            stdout.write_all(&self.gathered)?;
            stdout.flush()?;
        }
        self.gathered.clear();
        Ok(())
    }
}

/// Sends the size of the local terminal to the resize route `path`, now and after every change.
/// Never returns.
pub(crate) async fn follow_size(client: &Client, path: String) {
    let Ok(mut changed) = signal(SignalKind::window_change()) else {
        return std::future::pending().await;
    };

    let mut attempts = 0;
    loop {
        if let Some((rows, columns)) = terminal::size() {
            let sent = client
                .post(path.clone())
                .query("h", rows)
                .query("w", columns)
                .done()
                .await;
            // The terminal of a starting container may not exist yet, so the first resize is tried
            // again.
            if sent.is_err() && attempts < 10 {
                attempts += 1;
                tokio::time::sleep(std::time::Duration::from_millis(10 * attempts)).await;
                continue;
            }
        }
        attempts = 10;
        if changed.recv().await.is_none() {
            return std::future::pending().await;
        }
    }
}

/// Signals that are forwarded to a container in the foreground.
const PROXIED: [(i32, &str); 10] = [
    (nix::libc::SIGINT, "SIGINT"),
    (nix::libc::SIGTERM, "SIGTERM"),
    (nix::libc::SIGHUP, "SIGHUP"),
    (nix::libc::SIGQUIT, "SIGQUIT"),
    (nix::libc::SIGUSR1, "SIGUSR1"),
    (nix::libc::SIGUSR2, "SIGUSR2"),
    (nix::libc::SIGALRM, "SIGALRM"),
    (nix::libc::SIGCONT, "SIGCONT"),
    (nix::libc::SIGTSTP, "SIGTSTP"),
    (nix::libc::SIGWINCH, "SIGWINCH"),
];

/// Forwards the signals of this process to a container. Install the proxy before the container
/// starts, so that no signal is lost.
pub(crate) struct SignalProxy(Vec<(tokio::signal::unix::Signal, &'static str)>);

impl SignalProxy {
    /// Replaces the default actions of the forwarded signals.
    pub(crate) fn install() -> anyhow::Result<Self> {
        let listen = |(number, name): (i32, &'static str)| {
            signal(SignalKind::from_raw(number))
                .map(|signal| (signal, name))
                .with_context(|| format!("cannot listen for {name}"))
        };
        Ok(Self(
            PROXIED
                .into_iter()
                .map(listen)
                .collect::<anyhow::Result<_>>()?,
        ))
    }

    /// Runs an operation that takes place before the container exists. SIGINT and SIGTERM end it.
    pub(crate) async fn interrupt<T>(
        &mut self,
        operation: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let ending = self.0.iter_mut().filter_map(|(signal, name)| {
            let number = match *name {
                "SIGINT" => nix::libc::SIGINT,
                "SIGTERM" => nix::libc::SIGTERM,
                _ => return None,
            };
            Some(Box::pin(async move {
                signal.recv().await;
                128 + number
            }))
        });
        let ended = futures::future::select_all(ending);
        tokio::select! {
            result = operation => result,
            (code, _, _) = ended => Err(silent(code)),
        }
    }

    /// Forwards signals to a container. Returns after the third SIGINT or SIGTERM, because the
    /// container ignored the first two.
    pub(crate) async fn run(mut self, client: &Client, container: &str) {
        let mut asked = 0;
        loop {
            let next = futures::future::select_all(self.0.iter_mut().map(|(signal, name)| {
                let name = *name;
                Box::pin(async move {
                    signal.recv().await;
                    name
                })
            }));
            let (name, _, _) = next.await;
            if ["SIGINT", "SIGTERM"].contains(&name) {
                asked += 1;
                if asked == 3 {
                    return;
                }
            }
            // Ignore errors, because sending fails if the container has just exited, and an exited
            // container needs no signal.
            let _ = client
                .post(format!("/containers/{container}/kill"))
                .query("signal", name)
                .done()
                .await;
        }
    }
}
