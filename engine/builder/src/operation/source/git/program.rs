//! [`Git`], which runs the `git` program of the host.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use shoal_engine_sys::fs::{create_private_dir, ignore_missing};
use shoal_engine_sys::process::kill_group;
use shoal_proto::error::Failure;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::UnixListener;
use tokio::process::{Child, Command};
use tokio_util::task::AbortOnDropHandle;

use super::address::Address;
use crate::BuildError;
use crate::operation::{StepContext, source};
use crate::session::Session;

/// Folder for the files that running programs need, in the folder of the builder.
const FOLDER: &str = "git";

/// Number of bytes that are read of each output of `git`. The list of the references is the longest one.
const LONGEST_OUTPUT: u64 = 16 << 20;

/// Maximum length of an error message of `git` in characters.
const LONGEST: usize = 2000;

/// Variables of the daemon that `git` gets. They name its program files, and the trusted certificates.
const KEPT: [&str; 2] = ["PATH", "SSL_CERT_FILE"];

/// Configuration that counts instead of all files.
const CONFIGURATION: [(&str, &str); 12] = [
    ("core.hooksPath", "/dev/null"),
    ("core.fsmonitor", "false"),
    ("core.protectHFS", "true"),
    ("core.protectNTFS", "true"),
    ("credential.helper", ""),
    ("gc.auto", "0"),
    // A server that sends nothing for five minutes has failed.
    ("http.lowSpeedLimit", "1"),
    ("http.lowSpeedTime", "300"),
    ("init.defaultBranch", "main"),
    ("safe.directory", "*"),
    // Without a user, `git` asks DNS for the name of the host whenever it writes a reference.
    ("user.email", "builder@localhost"),
    ("user.name", "builder"),
];

/// How the client gets access to a repository: names of its secrets and of its SSH agent, and the public keys
/// of SSH servers. Empty texts mean that there is none.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    pub(crate) token: String,
    pub(crate) header: String,
    pub(crate) agent: String,
    pub(crate) known_hosts: String,
}

/// The `git` program with its environment.
#[derive(Debug)]
pub(crate) struct Git {
    environment: Vec<(String, String)>,
    /// Name of the repository in error messages.
    repository: String,
    _agent: Option<AbortOnDropHandle<()>>,
    _folder: Folder,
}

/// Removes what interrupted builds have left. `root` is the folder of the builder.
pub(crate) fn clean(root: &Path) -> io::Result<()> {
    ignore_missing(std::fs::remove_dir_all(root.join(FOLDER)))
}

/// A private folder, which is deleted with this value.
#[derive(Debug)]
struct Folder(PathBuf);

impl Folder {
    fn new(root: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);

        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = root.join(FOLDER).join(number.to_string());
        create_private_dir(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, "cannot remove a folder of git");
        }
    }
}

impl Git {
    pub(crate) async fn new(
        context: &StepContext,
        address: &Address,
        access: &Access,
    ) -> Result<Self, BuildError> {
        let folder = Folder::new(&context.services.options.root)?;
        let home = folder.0.display().to_string();
        let mut configuration: Vec<_> = CONFIGURATION
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        if let Some(header) = authorization(context, address, access).await? {
            let (scheme, _) = address.url.split_once("://").unwrap_or_default();
            let server = address.server();
            // Submodules on other servers do not get the secret.
            let name = format!("http.{scheme}://{server}/.extraHeader");
            configuration.push((name, format!("Authorization: {header}")));
        }
        // `git` adds the user and password of the URL itself, so that no argument and no file has them.
        let server = |url: &str| url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/") + "/";
        let (own, plain) = (server(&address.url), server(&address.plain_url()));
        if own != plain {
            configuration.push((format!("url.{own}.insteadOf"), plain));
        }

        let mut environment: Vec<(String, String)> = [
            ("HOME", &*home),
            ("LC_ALL", "C"),
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_CONFIG_GLOBAL", "/dev/null"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_ALLOW_PROTOCOL", "https:http:ssh:git"),
            ("GIT_CONFIG_COUNT", &configuration.len().to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
        for (number, (name, value)) in configuration.into_iter().enumerate() {
            environment.push((format!("GIT_CONFIG_KEY_{number}"), name));
            environment.push((format!("GIT_CONFIG_VALUE_{number}"), value));
        }
        for name in KEPT {
            if let Ok(value) = std::env::var(name) {
                environment.push((name.to_owned(), value));
            }
        }
        environment.extend(context.services.registry.proxy_variables());
        environment.push(("GIT_SSH_COMMAND".to_owned(), ssh(&folder.0, access)?));
        let agent = match access.agent.as_str() {
            "" => None,
            id => {
                let socket = folder.0.join("agent");
                environment.push(("SSH_AUTH_SOCK".to_owned(), socket.display().to_string()));
                Some(forward_agent(context, id, &socket).await?)
            }
        };
        Ok(Self {
            environment,
            repository: address.shown(),
            _agent: agent,
            _folder: folder,
        })
    }

    /// Runs `git` in a directory, and returns its output.
    ///
    /// # Errors
    /// Fails with the message of `git`, or if the host does not have the program.
    pub(crate) async fn run(
        &self,
        directory: &Path,
        arguments: &[&str],
    ) -> Result<String, BuildError> {
        let started = Command::new("git")
            .args(arguments)
            .env_clear()
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn();
        let cannot = |error: io::Error| {
            let text = match error.kind() {
                ErrorKind::NotFound => format!(
                    "cannot get the repository {}: the host of the daemon lacks the program git: \
                     install it there",
                    self.repository
                ),
                _ => format!("cannot run git: {error}"),
            };
            BuildError::from(Failure::unavailable(text))
        };
        let running = Running(started.map_err(cannot)?);
        let (status, output, errors) = running.finish().await.map_err(cannot)?;
        if status.success() {
            return Ok(String::from_utf8_lossy(&output).into_owned());
        }
        let errors = String::from_utf8_lossy(&errors);
        if errors.contains("could not read Username") {
            return Err(BuildError::invalid(format!(
                "cannot get the repository {}: its server, or that of a submodule, demands a valid login: \
                 pass a token with --secret id=GIT_AUTH_TOKEN",
                self.repository
            )));
        }
        let errors: String = errors.trim().chars().take(LONGEST).collect();
        Err(BuildError::invalid(format!(
            "cannot get the repository {}: {errors} (git {} failed, {status})",
            self.repository,
            arguments.first().copied().unwrap_or_default()
        )))
    }
}

/// A running program. Dropping the value also kills the programs that it runs, which are in its process group.
struct Running(Child);

impl Running {
    async fn finish(mut self) -> io::Result<(ExitStatus, Vec<u8>, Vec<u8>)> {
        let output = read(self.0.stdout.take());
        let errors = read(self.0.stderr.take());
        let (output, errors) = tokio::try_join!(output, errors)?;
        // This comes last: as long as nobody has waited for the process, no other group gets its id.
        let status = self.0.wait().await?;
        Ok((status, output, errors))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // There is no id after the exit status has been read.
        if let Some(leader) = self.0.id()
            && let Err(error) = kill_group(leader)
        {
            tracing::warn!(%error, "cannot end git");
        }
    }
}

async fn read(source: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut source) = source {
        // Servers can send messages of any length.
        (&mut source)
            .take(LONGEST_OUTPUT)
            .read_to_end(&mut bytes)
            .await?;
        tokio::io::copy(&mut source, &mut tokio::io::sink()).await?;
    }
    Ok(bytes)
}

/// Returns the command for SSH, which reads no configuration and no keys of the host.
fn ssh(folder: &Path, access: &Access) -> io::Result<String> {
    // SSH ignores `HOME`, and would log in with the keys of the daemon's user.
    let options = "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=none";
    if access.known_hosts.is_empty() {
        return Ok(format!(
            "{options} -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
        ));
    }
    let file = folder.join("known_hosts");
    std::fs::write(&file, &access.known_hosts)?;
    Ok(format!(
        "{options} -o StrictHostKeyChecking=yes -o \"UserKnownHostsFile={}\"",
        file.display()
    ))
}

/// Returns the value of the header `Authorization` that the client's secrets give for a server.
async fn authorization(
    context: &StepContext,
    address: &Address,
    access: &Access,
) -> Result<Option<String>, BuildError> {
    if !address.url.starts_with("http") {
        return Ok(None);
    }
    // Secrets with the name of the server come before those for all servers.
    let mut endings = vec![
        format!(".{}", address.server()),
        format!(".{}", address.host()),
        String::new(),
    ];
    endings.dedup();
    for ending in endings {
        if let Some(header) = secret(context, &access.header, &ending).await? {
            return Ok(Some(header));
        }
        if let Some(token) = secret(context, &access.token, &ending).await? {
            let both = format!("x-access-token:{token}");
            return Ok(Some(format!("basic {}", STANDARD.encode(both))));
        }
    }
    Ok(None)
}

/// Returns the client's secret whose name consists of `name` and `ending`.
async fn secret(
    context: &StepContext,
    name: &str,
    ending: &str,
) -> Result<Option<String>, BuildError> {
    if name.is_empty() {
        return Ok(None);
    }
    source::secret(context, &format!("{name}{ending}")).await
}

/// Makes a socket at which SSH reaches an agent of the client.
async fn forward_agent(
    context: &StepContext,
    id: &str,
    socket: &Path,
) -> Result<AbortOnDropHandle<()>, BuildError> {
    for session in &context.job.sessions {
        let session = context.services.sessions.get(session).await?;
        if session.has_agent(id).await? {
            let listener = UnixListener::bind(socket)?;
            let serve = serve_agent(listener, session, id.to_owned());
            return Ok(AbortOnDropHandle::new(tokio::spawn(serve)));
        }
    }
    let text = format!("the client gives no SSH agent {id:?}: use --ssh {id}");
    Err(Failure::not_found(text).into())
}

async fn serve_agent(listener: UnixListener, session: Arc<Session>, id: String) {
    while let Ok((stream, _)) = listener.accept().await {
        if let Err(error) = session.forward_agent(&id, stream).await {
            tracing::debug!(%error, "lost the connection to an SSH agent");
        }
    }
}
