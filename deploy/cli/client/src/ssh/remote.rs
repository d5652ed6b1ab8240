//! Daemons on other machines, reached through the system's `ssh` program. On the other machine,
//! `system dial-stdio` connects the SSH channel to the daemon's socket.
//!
//! ## Design notes
//! - `ssh` gets the arguments that the docker CLI passes, so that the same keys, agents and
//!   `~/.ssh/config` work. Only the far command differs: it runs `shoal`, or `docker` if the other
//!   machine has no `shoal`.
//! - Commands share a login (`sharing.rs`), which runs without a terminal (`session.rs`).

use std::io;
use std::net::Ipv6Addr;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::task::JoinHandle;

use super::greeting::Greeting;
use super::{session, sharing};

/// Number of bytes of ssh's messages that an error shows.
const MESSAGES_LIMIT: usize = 4096;

/// Time to read the last messages of an exited `ssh`. A master connection that `ssh` leaves behind
/// keeps the pipe open.
const LAST_MESSAGES: Duration = Duration::from_millis(200);

/// Machine with a daemon, and the way to log in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    user: Option<String>,
    /// Name, address or alias from `~/.ssh/config`.
    host: String,
    port: Option<u16>,
    /// Path of the daemon's socket. `None` selects the default socket on the other machine.
    socket: Option<String>,
}

impl Remote {
    /// Parses the part of an address after `ssh://`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.contains('?') {
            return Err("query parameters are not allowed");
        }
        if text.contains('#') {
            return Err("fragments are not allowed");
        }

        let (login, path) = match text.find('/') {
            Some(slash) => text.split_at(slash),
            None => (text, ""),
        };
        let (user, place) = match login.rsplit_once('@') {
            Some((user, place)) => (Some(user), place),
            None => (None, login),
        };
        if user.is_some_and(|user| user.contains(':')) {
            return Err("a password is not allowed. Use a key");
        }

        // An IPv6 address needs brackets only before a port, which would otherwise be its last group.
        let (host, port) = match place.rsplit_once(':') {
            _ if place.parse::<Ipv6Addr>().is_ok() => (place, None),
            Some((host, _)) if host.contains(':') && !host.starts_with('[') => {
                return Err("invalid IPv6 address. With a port, write [ADDRESS]:PORT");
            }
            Some((host, port)) if !port.ends_with(']') => {
                (host, Some(port.parse().map_err(|_| "invalid port")?))
            }
            _ => (place, None),
        };
        let host = host.trim_matches(['[', ']']);
        if host.is_empty() {
            return Err("the host name is missing");
        }
        Ok(Self {
            user: user.map(decoded),
            host: host.to_owned(),
            port,
            socket: Some(decoded(path)).filter(|path| path.len() > 1),
        })
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the user, or the host if ssh's configuration names the user.
    pub(crate) fn login(&self) -> &str {
        self.user.as_deref().unwrap_or(&self.host)
    }

    /// Returns the options of `ssh` for the user and the port.
    pub fn login_options(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        if let Some(user) = &self.user {
            arguments.extend(["-l".to_owned(), user.clone()]);
        }
        if let Some(port) = self.port {
            arguments.extend(["-p".to_owned(), port.to_string()]);
        }
        arguments
    }

    fn arguments(&self) -> Vec<String> {
        let mut arguments = self.login_options();
        let options = ["-o", "ConnectTimeout=30", "-o", "BatchMode=yes", "-T", "--"];
        arguments.extend(options.map(str::to_owned));
        arguments.extend([self.host.clone(), self.far_command()]);
        arguments
    }

    /// Returns the command for the login shell of the other machine, which may be any shell.
    fn far_command(&self) -> String {
        let socket = self
            .socket
            .as_ref()
            .map(|path| quoted(&format!("--host=unix://{path}")));
        let host = socket.map(|flag| format!(" {flag}")).unwrap_or_default();
        let script = format!("exec $(command -v shoal || echo docker){host} system dial-stdio");
        format!("sh -c {}", quoted(&script))
    }

    /// Starts `ssh`. Errors of the login appear when the stream is used.
    pub(crate) async fn connect(&self) -> anyhow::Result<Channel> {
        let arguments = self.arguments();
        let sharing = sharing::options(&arguments).await;

        // A socket instead of two pipes: it can be closed in one direction.
        let (near, far) = std::os::unix::net::UnixStream::pair()
            .and_then(|(near, far)| near.set_nonblocking(true).map(|()| (near, far)))
            .context("cannot create a socket for ssh")?;
        let output = far.try_clone().context("cannot create a socket for ssh")?;
        let child = session::ssh()
            .args(&sharing)
            .args(&arguments)
            .stdin(Stdio::from(OwnedFd::from(far)))
            .stdout(Stdio::from(OwnedFd::from(output)))
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot run ssh, which connections to ssh:// addresses need")?;
        let exited = async move {
            let (status, messages) = exited(child).await;
            // A login keeps its groups, so a user who has joined the socket's group needs a new one.
            if !sharing.is_empty() && messages.to_lowercase().contains("permission denied") {
                sharing::end(&sharing, &arguments).await;
            }
            (status, messages)
        };
        Ok(Channel {
            stream: UnixStream::from_std(near).context("cannot use the socket for ssh")?,
            exited: Some(tokio::spawn(exited)),
            greeting: Greeting::default(),
            unread: Bytes::new(),
        })
    }
}

impl std::fmt::Display for Remote {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(user) = &self.user {
            write!(formatter, "{user}@")?;
        }
        match self.host.contains(':') {
            true => write!(formatter, "[{}]", self.host)?,
            false => write!(formatter, "{}", self.host)?,
        }
        if let Some(port) = self.port {
            write!(formatter, ":{port}")?;
        }
        write!(formatter, "{}", self.socket.as_deref().unwrap_or_default())
    }
}

/// Replaces `%40` with `@`, and likewise for all other bytes.
fn decoded(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let code = after.get(..2).filter(|_| *first == b'%');
        let byte = code
            .and_then(|code| std::str::from_utf8(code).ok())
            .and_then(|code| u8::from_str_radix(code, 16).ok());
        bytes.push(byte.unwrap_or(*first));
        rest = after
            .get(if byte.is_some() { 2 } else { 0 }..)
            .unwrap_or_default();
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Quotes a text for a shell.
pub fn quoted(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=@%+,".contains(&byte);
    if text.bytes().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Connection through a running `ssh`, which ends when the connection is dropped.
#[derive(Debug)]
pub(crate) struct Channel {
    stream: UnixStream,
    /// Task that waits for `ssh` to exit and returns the reason. `None` if the other side has
    /// answered, because `ssh` then ends as the connection does.
    exited: Option<JoinHandle<(io::Result<ExitStatus>, String)>>,
    greeting: Greeting,
    /// The part of the first answer that was read together with the greeting.
    unread: Bytes,
}

impl Channel {
    /// Returns the reason why `ssh` exited before the other side answered.
    fn poll_failure(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Error>> {
        let Some(exited) = &mut self.exited else {
            return Poll::Ready(None);
        };
        let why = match ready!(Pin::new(exited).poll(context)) {
            Ok((Ok(status), messages)) => {
                let messages = self.greeting.with_messages(&messages);
                format!("ssh failed ({status}): {messages}{}", remedy(status.code()))
            }
            Ok((Err(error), _)) => format!("cannot wait for ssh: {error}"),
            Err(error) => error.to_string(),
        };
        self.exited = None;
        Poll::Ready(Some(io::Error::other(why)))
    }
}

impl Drop for Channel {
    /// Kills an `ssh` that has got no answer, because it would go on waiting for a silent machine.
    fn drop(&mut self) {
        if let Some(exited) = &self.exited {
            exited.abort();
        }
    }
}

impl AsyncRead for Channel {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let channel = self.get_mut();
        while channel.exited.is_some() {
            let mut bytes = [0; 4096];
            let mut piece = ReadBuf::new(&mut bytes);
            let result = ready!(Pin::new(&mut channel.stream).poll_read(context, &mut piece));
            if result.is_err() || piece.filled().is_empty() {
                let failure = ready!(channel.poll_failure(context));
                return Poll::Ready(failure.map_or(result, Err));
            }

            channel.greeting.push(piece.filled());
            if let Some(answer) = channel.greeting.take_answer() {
                channel.unread = answer.into();
                channel.exited = None;
            }
        }

        if channel.unread.is_empty() {
            return Pin::new(&mut channel.stream).poll_read(context, buffer);
        }
        let length = channel.unread.len().min(buffer.remaining());
        buffer.put_slice(&channel.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Channel {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let channel = self.get_mut();
        match ready!(Pin::new(&mut channel.stream).poll_write(context, bytes)) {
            Ok(length) => Poll::Ready(Ok(length)),
            Err(error) => {
                // The advice of a refused login may still be unread.
                let mut rest = [0; 4096];
                if let Ok(length) = channel.stream.try_read(&mut rest) {
                    channel.greeting.push(&rest[..length]);
                }
                let failure = ready!(channel.poll_failure(context));
                Poll::Ready(Err(failure.unwrap_or(error)))
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

/// Waits until `ssh` exits, and returns its exit status and its last messages.
async fn exited(mut child: Child) -> (io::Result<ExitStatus>, String) {
    let mut messages = Vec::new();
    let mut stderr = child.stderr.take();
    let status = loop {
        tokio::select! {
            status = child.wait() => break status,
            () = read(&mut stderr, &mut messages) => {}
        }
    };
    let rest = async {
        while stderr.is_some() {
            read(&mut stderr, &mut messages).await;
        }
    };
    // The limit only matters if another process keeps the pipe open.
    let _ = tokio::time::timeout(LAST_MESSAGES, rest).await;

    (status, String::from_utf8_lossy(&messages).into_owned())
}

/// Returns what the user can do about an exit status of `ssh`.
fn remedy(code: Option<i32>) -> &'static str {
    match code {
        // The login failed. Other numbers come from the far command.
        Some(255) => {
            "\nCheck that ssh logs in there without a question. `ssh-add` or `ssh-copy-id` may help."
        }
        Some(127) => {
            "\nThis machine needs the program ssh, and the other one shoal or docker in the PATH of its shell."
        }
        _ => "",
    }
}

/// Reads some messages and keeps the newest. Sets `stderr` to `None` at its end, and then never
/// returns.
async fn read(stderr: &mut Option<tokio::process::ChildStderr>, messages: &mut Vec<u8>) {
    let Some(pipe) = stderr else {
        return std::future::pending().await;
    };
    let mut buffer = [0; 1024];
    match pipe.read(&mut buffer).await {
        Ok(0) | Err(_) => *stderr = None,
        Ok(length) => {
            messages.extend_from_slice(buffer.get(..length).unwrap_or_default());
            let surplus = messages.len().saturating_sub(MESSAGES_LIMIT);
            messages.drain(..surplus);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(text: &str) -> String {
        Remote::parse(text).unwrap().arguments().join("|")
    }

    #[test]
    fn ssh_gets_the_arguments_of_docker() {
        assert_eq!(
            arguments("me@node:2222"),
            "-l|me|-p|2222|-o|ConnectTimeout=30|-o|BatchMode=yes|-T|--|node|\
             sh -c 'exec $(command -v shoal || echo docker) system dial-stdio'"
        );
        assert!(arguments("[::1]:22/").starts_with("-p|22|"));
        assert!(arguments("[::1]/").contains("|--|::1|sh -c"));
        assert!(arguments("a%40b@node").starts_with("-l|a@b|"));
        // A host name that looks like an option stands after `--`.
        assert!(arguments("-oProxyCommand=x").contains("|--|-oProxyCommand=x|"));
        for text in [
            "",
            "/x",
            "me:secret@node",
            "node?x=1",
            "node#x",
            "node:ssh",
            "me@",
        ] {
            assert!(Remote::parse(text).is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn the_path_of_the_socket_survives_both_shells() {
        let remote = Remote::parse("node/run/it's my;sock").unwrap();
        // The login shell removes the outer quotes. `docker` stands for every program, and prints
        // its arguments.
        let script = remote
            .far_command()
            .replace("$(command -v shoal || echo docker)", "printf %s@");
        let output = tokio::process::Command::new("sh")
            .args(["-c", &script])
            .output()
            .await
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            "--host=unix:///run/it's my;sock@system@dial-stdio@"
        );
    }
}
