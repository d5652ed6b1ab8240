//! SSH agents for the steps of a build.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, bail};
use futures::{StreamExt as _, TryStreamExt as _};
use shoal_buildkit::ssh::{BytesMessage, CheckAgentRequest, CheckAgentResponse, ssh_server};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio_util::io::ReaderStream;
use tonic::{Request, Response, Status, Streaming};

use super::call::{Answers, failed, texts};

/// Name of the agent that a mount without an id means.
pub const DEFAULT_AGENT: &str = "default";

/// Name of the socket of an agent that this client starts.
const SOCKET: &str = "agent";

/// Origin of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Agent {
    /// Socket of an agent that runs already.
    Socket(PathBuf),
    /// Files with private keys, for which this client starts an agent.
    Keys(Vec<PathBuf>),
}

impl Agent {
    /// Finds out whether the user has named a socket or keys.
    ///
    /// # Errors
    /// Fails if a file is missing or a folder.
    pub fn at(places: Vec<PathBuf>) -> anyhow::Result<Self> {
        let mut sockets = 0;
        for place in &places {
            let shown = place.display();
            let kind = std::fs::metadata(place)
                .with_context(|| format!("cannot read {shown}"))?
                .file_type();
            if kind.is_dir() {
                bail!("{shown} is a folder: name the key or the socket in it");
            }
            sockets += usize::from(kind.is_socket());
        }
        match (sockets, <[PathBuf; 1]>::try_from(places)) {
            (0, Ok(key)) => Ok(Self::Keys(key.into())),
            (0, Err(keys)) => Ok(Self::Keys(keys)),
            (_, Ok([socket])) => Ok(Self::Socket(socket)),
            (_, Err(_)) => bail!("expected one socket, or files with keys"),
        }
    }
}

/// Sockets of agents by the ids that steps use.
#[derive(Debug, Default)]
pub struct Agents {
    sockets: BTreeMap<String, PathBuf>,
    /// Agents that end with the build.
    own: Vec<KeyAgent>,
}

/// An agent with some keys. It ends with this value.
#[derive(Debug)]
struct KeyAgent {
    _command: Child,
    folder: TempDir,
}

impl KeyAgent {
    /// Starts an agent, and adds the keys. Asks on the terminal for the passwords of the keys.
    async fn start(keys: &[PathBuf]) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir().context("cannot make a folder for the SSH agent")?;
        // The agent ends some seconds after its command, which ends with its standard input, and thus even if a signal
        // ends this client.
        let mut command = Command::new("ssh-agent")
            .arg("-a")
            .arg(folder.path().join(SOCKET))
            .args(["sh", "-c", "echo; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot run ssh-agent, which --ssh needs for keys")?;
        // The command prints a line when the agent listens.
        let mut line = String::new();
        if let Some(output) = command.stdout.as_mut() {
            BufReader::new(output).read_line(&mut line).await?;
        }
        let agent = Self {
            _command: command,
            folder,
        };
        let added = Command::new("ssh-add")
            .arg("-q")
            .arg("--")
            .args(keys)
            .env("SSH_AUTH_SOCK", agent.socket())
            .status()
            .await
            .context("cannot run ssh-add, which --ssh needs for keys")?;
        if !added.success() {
            let keys: Vec<_> = keys.iter().map(|key| key.display().to_string()).collect();
            bail!("ssh-add cannot use {}", keys.join(", "));
        }
        Ok(agent)
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join(SOCKET)
    }
}

impl Agents {
    /// Starts the agents that do not run yet.
    ///
    /// # Errors
    /// Fails if OpenSSH is missing or does not accept a key.
    pub async fn start(agents: BTreeMap<String, Agent>) -> anyhow::Result<Self> {
        let mut started = Self::default();
        for (id, agent) in agents {
            let socket = match agent {
                Agent::Socket(path) => path,
                Agent::Keys(keys) => {
                    let agent = KeyAgent::start(&keys).await?;
                    let socket = agent.socket();
                    started.own.push(agent);
                    socket
                }
            };
            started.sockets.insert(id, socket);
        }
        Ok(started)
    }
}

impl Agents {
    fn socket(&self, id: &str) -> Result<&PathBuf, Status> {
        let id = if id.is_empty() { DEFAULT_AGENT } else { id };
        let missing = || Status::not_found(format!("unset ssh forward key {id}"));
        self.sockets.get(id).ok_or_else(missing)
    }
}

#[tonic::async_trait]
impl ssh_server::Ssh for Agents {
    async fn check_agent(
        &self,
        request: Request<CheckAgentRequest>,
    ) -> Result<Response<CheckAgentResponse>, Status> {
        self.socket(&request.into_inner().id)?;
        Ok(Response::new(CheckAgentResponse {}))
    }

    type ForwardAgentStream = Answers<BytesMessage>;

    async fn forward_agent(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Result<Response<Self::ForwardAgentStream>, Status> {
        let path = self.socket(&texts(request.metadata(), "buildkit.ssh.id").concat())?;
        let agent = UnixStream::connect(path).await;
        let agent = agent.map_err(|error| failed("use the SSH agent at", path, &error))?;
        let (answers, mut questions) = agent.into_split();

        let mut messages = request.into_inner();
        tokio::spawn(async move {
            while let Ok(Some(message)) = messages.message().await {
                // An agent that ends the connection ends the answers, too, which the daemon notices.
                if questions.write_all(&message.data).await.is_err() {
                    return;
                }
            }
        });
        let answers = ReaderStream::new(answers)
            .map_ok(|data| BytesMessage { data })
            .map_err(|error| Status::unavailable(format!("the SSH agent fails: {error}")));
        Ok(Response::new(answers.boxed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_and_keys_are_told_apart() {
        let folder = tempfile::tempdir().unwrap();
        let [socket, key, other] = ["socket", "key", "other"].map(|name| folder.path().join(name));
        let _socket = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        std::fs::write(&key, "").unwrap();
        std::fs::write(&other, "").unwrap();
        let at = |places: &[&PathBuf]| Agent::at(places.iter().copied().cloned().collect());

        assert_eq!(at(&[&socket]).unwrap(), Agent::Socket(socket.clone()));
        let keys = vec![key.clone(), other.clone()];
        assert_eq!(at(&[&key, &other]).unwrap(), Agent::Keys(keys));
        assert!(at(&[&socket, &key]).is_err());
        assert!(at(&[&folder.path().to_owned()]).is_err());
        assert!(at(&[&folder.path().join("missing")]).is_err());
    }
}
