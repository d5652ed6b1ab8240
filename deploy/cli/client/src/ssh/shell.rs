//! Runs commands as root on a machine, through one connection of the system's `ssh`.
//!
//! ## Design notes
//! - The login's profile may print something, and sudo may read a password. So each command first prints a mark, and
//!   gets its input only afterwards.
//! - A command has no terminal, so it runs to its end when the client is killed.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use shoal_provision::layout::SOCKET;
use tokio::io::Join;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

use super::greeting::Greeting;
use super::login::Login;
use super::session;
use crate::ssh::remote::quoted;

/// A machine that falls silent ends its commands after half a minute. The forwardings and commands of the user's
/// configuration are meant for interactive logins.
pub const OPTIONS: [&str; 5] = [
    "-oConnectTimeout=15",
    "-oServerAliveInterval=5",
    "-oServerAliveCountMax=6",
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
];

const MARK: &str = "shoal-output-begins";
/// sudo's search path may lack `/usr/local/bin`, and messages are compared in English.
const ENVIRONMENT: &str =
    "export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; umask 022";
/// Bytes of a command's messages that are kept.
const MESSAGES_LIMIT: u64 = 16 << 10;

/// The way from the login's user to root.
#[derive(Clone, PartialEq, Eq)]
pub enum Root {
    Itself,
    Sudo,
    SudoWith(String),
}

impl std::fmt::Debug for Root {
    /// Hides the password.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(if *self == Self::Itself {
            "Itself"
        } else {
            "Sudo"
        })
    }
}

/// The connection that all commands on a machine share. It ends with this value, or with this process.
#[derive(Debug)]
pub struct Master {
    pub login: Login,
    pub user: String,
    /// The machine's own address of the connection.
    pub address: Option<IpAddr>,
    pub socket: ControlSocket,
    pub _session: Session,
}

/// The path of a master's socket, in a private folder.
#[derive(Debug)]
pub struct ControlSocket(pub PathBuf);

impl Drop for ControlSocket {
    fn drop(&mut self) {
        // A leftover in /tmp harms nobody.
        let _ = self.0.parent().map(std::fs::remove_dir_all);
    }
}

/// A running `ssh` whose far command has begun.
#[derive(Debug)]
pub struct Session {
    child: Child,
    pub input: ChildStdin,
    pub output: BufReader<ChildStdout>,
    messages: JoinHandle<String>,
}

impl Session {
    /// Returns the far command that prints the mark and then runs `command`.
    pub fn marked(command: &[&str]) -> String {
        let script = format!("{ENVIRONMENT}; echo {MARK}; exec \"$@\"");
        let words = ["sh", "-c", &script, "sh"]
            .into_iter()
            .chain(command.iter().copied());
        // `quoted` leaves an empty word without quotes.
        let word = |word: &str| {
            if word.is_empty() {
                "''".to_owned()
            } else {
                quoted(word)
            }
        };
        Vec::from_iter(words.map(word)).join(" ")
    }

    /// Starts `ssh`, sends it a password if there is one, and waits for the mark.
    pub async fn start(mut ssh: Command, password: Option<&str>) -> anyhow::Result<Self> {
        let mut child = ssh
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot run ssh")?;
        let (Some(input), Some(output), Some(errors)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(anyhow!("ssh has no pipes"));
        };
        let mut session = Self {
            child,
            input,
            output: BufReader::new(output),
            messages: tokio::spawn(messages(errors)),
        };

        if let Some(password) = password {
            // If ssh has exited, its message says more than the failed write.
            let _ = session
                .input
                .write_all(format!("{password}\n").as_bytes())
                .await;
        }
        let mut line = Vec::new();
        let mut greeting = Greeting::default();
        while !line.trim_ascii_end().ends_with(MARK.as_bytes()) {
            greeting.push(&line);
            line.clear();
            if session.output.read_until(b'\n', &mut line).await? == 0 {
                let mut failed = match session.finish(tokio::io::empty()).await {
                    Ok(_) => anyhow::bail!(greeting.with_messages("the login ran no command")),
                    Err(error) => error.downcast::<Failed>()?,
                };
                failed.messages = greeting.with_messages(&failed.messages);
                return Err(failed.into());
            }
        }
        Ok(session)
    }

    /// Sends `source` as the rest of the input, and returns the output of a successful command.
    pub async fn finish(
        mut self,
        mut source: impl AsyncBufRead + Unpin,
    ) -> anyhow::Result<Vec<u8>> {
        let mut input = self.input;
        let mut output = Vec::new();
        let (sent, received) = tokio::join!(
            async move { tokio::io::copy_buf(&mut source, &mut input).await },
            self.output.read_to_end(&mut output),
        );

        let status = self.child.wait().await.context("cannot wait for ssh")?;
        if !status.success() {
            let messages = self.messages.await?;
            return Err(Failed {
                code: status.code(),
                messages,
                output,
            }
            .into());
        }
        received.context("cannot read from ssh")?;
        match sent {
            // The command has succeeded without reading everything.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(output),
            sent => sent.map(|_| output).context("cannot send the input"),
        }
    }
}

/// Returns the first messages, and drops the rest so that the command does not block.
async fn messages(mut errors: impl AsyncRead + Unpin) -> String {
    let mut bytes = Vec::new();
    // The messages only explain a failure, so a part of them is better than another error.
    let _ = (&mut errors)
        .take(MESSAGES_LIMIT)
        .read_to_end(&mut bytes)
        .await;
    let _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
    Greeting::default().with_messages(&String::from_utf8_lossy(&bytes))
}

/// A command, or ssh itself, has exited with an error.
#[derive(Debug)]
pub struct Failed {
    /// `None` if a signal has ended ssh.
    pub code: Option<i32>,
    messages: String,
    pub output: Vec<u8>,
}

impl std::fmt::Display for Failed {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.messages.as_str(), self.code) {
            ("", Some(255) | None) => formatter.write_str("the ssh connection has ended"),
            // The status of `timeout`.
            ("", Some(124)) => formatter.write_str("the command did not end in time"),
            ("", Some(code)) => write!(formatter, "the command exited with {code}"),
            (messages, _) => formatter.write_str(messages),
        }
    }
}

impl std::error::Error for Failed {}

/// Root's shell on a machine.
#[derive(Debug, Clone)]
pub struct Shell {
    pub master: Arc<Master>,
    pub root: Root,
}

impl Shell {
    pub fn login(&self) -> &Login {
        &self.master.login
    }

    /// Runs a command to its end, and returns its output. The error of a failed command is a [`Failed`].
    pub async fn run(&self, command: &[&str], input: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.feed(command, input).await
    }

    /// Runs a command without input, and returns its output as text.
    pub async fn text(&self, command: &[&str]) -> anyhow::Result<String> {
        let output = self.run(command, b"").await?;
        Ok(String::from_utf8_lossy(&output).trim().to_owned())
    }

    pub async fn feed(
        &self,
        command: &[&str],
        input: impl AsyncBufRead + Unpin,
    ) -> anyhow::Result<Vec<u8>> {
        self.start(command).await?.finish(input).await
    }

    pub async fn start(&self, command: &[&str]) -> anyhow::Result<Session> {
        // With `-k`, sudo always reads the password, which therefore never reaches the command.
        let (sudo, password) = match &self.root {
            Root::Itself => ("", None),
            Root::Sudo => ("sudo -n ", None),
            Root::SudoWith(password) => ("sudo -k -S -p '' ", Some(password.as_str())),
        };

        // If the master is gone, as after a reboot, ssh logs in again. Without a terminal, it cannot ask anything.
        let mut ssh = session::ssh();
        ssh.args(["-o", "ControlMaster=no", "-o", "BatchMode=yes"]);
        ssh.args(OPTIONS).arg("-S").arg(&self.master.socket.0);
        self.login()
            .complete(&mut ssh, &format!("{sudo}{}", Session::marked(command)));
        Session::start(ssh, password).await
    }

    /// `None` selects Shoal's socket.
    pub(crate) fn dial(&self, socket: Option<&str>) -> Dial {
        Dial {
            shell: self.clone(),
            socket: socket.unwrap_or(SOCKET).to_owned(),
        }
    }
}

/// A socket on a machine, reached through `system dial-stdio`.
#[derive(Debug, Clone)]
pub struct Dial {
    shell: Shell,
    socket: String,
}

impl Dial {
    pub async fn connect(&self) -> anyhow::Result<Join<BufReader<ChildStdout>, ChildStdin>> {
        let host = format!("--host=unix://{}", self.socket);
        let command = ["shoal", &host, "system", "dial-stdio"];
        let Session {
            mut child,
            input,
            output,
            ..
        } = self.shell.start(&command).await?;
        // ssh ends when the stream is dropped, and its status adds nothing to the error of a request.
        tokio::spawn(async move { child.wait().await });
        Ok(tokio::io::join(output, input))
    }
}

impl std::fmt::Display for Dial {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "ssh://{}{}", self.shell.login(), self.socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A local shell stands for ssh and the login shell.
    async fn run(
        profile: &str,
        command: &[&str],
        password: Option<&str>,
    ) -> anyhow::Result<Vec<u8>> {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{profile}; {}", Session::marked(command))]);
        Session::start(shell, password)
            .await?
            .finish(&b"input"[..])
            .await
    }

    #[tokio::test]
    async fn neither_the_profile_nor_the_password_mixes_with_a_command() {
        let output = run(
            "printf 'Welcome!'; read -r password",
            &["cat"],
            Some("secret"),
        )
        .await;
        assert_eq!(output.unwrap(), b"input");
    }

    #[tokio::test]
    async fn words_stay_words() {
        let output = run(":", &["printf", "<%s>", "it's $HOME; *", ""], None).await;
        assert_eq!(output.unwrap(), b"<it's $HOME; *><>");
    }

    #[tokio::test]
    async fn a_failure_has_its_message_without_escape_codes() {
        let error = run("printf 'no\\033 entry' >&2; exit 255", &["true"], None).await;
        assert_eq!(error.unwrap_err().to_string(), "no entry");
    }

    #[tokio::test]
    async fn a_refused_login_shows_its_advice() {
        let error = run("echo 'Please login as ubuntu'; exit 142", &["true"], None).await;
        assert_eq!(error.unwrap_err().to_string(), "Please login as ubuntu");
    }
}
