//! Secrets and SSH agents, which the client's session gives to a step.

use std::sync::Arc;

use shoal_buildkit::pb;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::session::Session;
use crate::worker::MountSource;
use crate::{BuildError, Job, Services};

/// Number of connections to an agent that wait to be accepted.
const WAITING_CONNECTIONS: usize = 16;
/// Permissions of secrets and sockets without others.
const PRIVATE: u32 = 0o600;

/// Returns the source of a secret's mount; `None` if the secret is missing and optional.
///
/// # Errors
/// Fails if a required secret is missing.
pub(super) async fn mount(
    services: &Services,
    job: &Job,
    mount: &pb::Mount,
) -> Result<Option<MountSource>, BuildError> {
    let options = mount.secret_opt.clone().unwrap_or_default();
    let Some(data) = secret(services, job, &options.id, options.optional).await? else {
        return Ok(None);
    };
    Ok(Some(MountSource::File {
        data: data.into(),
        uid: options.uid,
        gid: options.gid,
        mode: if options.mode == 0 {
            PRIVATE
        } else {
            options.mode & 0o777
        },
    }))
}

/// Returns the variables of a process that contain secrets.
///
/// # Errors
/// Fails if a required secret is missing, or cannot be a variable.
pub async fn variables(
    services: &Services,
    job: &Job,
    asked: &[pb::SecretEnv],
) -> Result<Vec<(String, String)>, BuildError> {
    let mut variables = Vec::with_capacity(asked.len());
    for variable in asked {
        let found = secret(services, job, &variable.id, variable.optional).await?;
        let Some(data) = found else { continue };
        let text = String::from_utf8(data)
            .ok()
            .filter(|text| !text.contains('\0'));
        let text = text.ok_or_else(|| {
            BuildError::invalid(format!(
                "secret {} contains bytes that a variable cannot have: use it as a file",
                variable.id
            ))
        })?;
        variables.push((variable.name.clone(), text));
    }
    Ok(variables)
}

/// Returns a secret from the first session that has it.
async fn secret(
    services: &Services,
    job: &Job,
    id: &str,
    is_optional: bool,
) -> Result<Option<Vec<u8>>, BuildError> {
    for session in &job.sessions {
        let session = services.sessions.get(session).await?;
        if let Some(secret) = session.secret(id).await? {
            return Ok(Some(secret));
        }
    }
    if is_optional {
        return Ok(None);
    }
    let text =
        format!("secret {id}: not found: the client has to give it (--secret id={id},src=FILE)");
    Err(BuildError::invalid(text))
}

/// Returns the source of a socket that leads to an SSH agent of the client; `None` if the agent is missing
/// and optional.
///
/// # Errors
/// Fails if a required agent is missing.
pub(super) async fn agent(
    services: &Services,
    job: &Job,
    mount: &pb::Mount,
) -> Result<Option<MountSource>, BuildError> {
    let options = mount.ssh_opt.clone().unwrap_or_default();
    let id = if options.id.is_empty() {
        "default"
    } else {
        &options.id
    };
    for session in &job.sessions {
        let session = services.sessions.get(session).await?;
        if !session.has_agent(id).await? {
            continue;
        }
        let (connections, received) = mpsc::channel(WAITING_CONNECTIONS);
        tokio::spawn(forward(session, id.to_owned(), received));
        return Ok(Some(MountSource::Socket {
            connections,
            uid: options.uid,
            gid: options.gid,
            mode: if options.mode == 0 {
                PRIVATE
            } else {
                options.mode & 0o777
            },
        }));
    }
    if options.optional {
        return Ok(None);
    }
    let text =
        format!("no SSH key {id:?} forwarded from the client: it has to give it (--ssh {id})");
    Err(BuildError::invalid(text))
}

/// Connects the clients of a socket to an agent, until the container of the socket is removed.
async fn forward(session: Arc<Session>, id: String, mut connections: mpsc::Receiver<UnixStream>) {
    let mut running = JoinSet::new();
    while let Some(stream) = connections.recv().await {
        while running.try_join_next().is_some() {}
        let session = Arc::clone(&session);
        let id = id.clone();
        running.spawn(async move {
            if let Err(error) = session.forward_agent(&id, stream).await {
                tracing::debug!(agent = id, %error, "lost the connection to an SSH agent");
            }
        });
    }
}
