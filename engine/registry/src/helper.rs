//! Programs that know the credentials for a registry: `docker-credential-NAME`. Cloud registries have
//! such programs, which issue new passwords every few hours.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use serde::Deserialize;
use shoal_engine_sys::process::kill_group;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::credentials::{Account, is_same_registry, registry_of};
use crate::endpoint::DOCKER_HUB;
use crate::options::RegistryOptions;

/// Time limit for a helper.
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum length of a helper's message in characters.
const LONGEST: usize = 500;

/// User name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

/// The answer of a helper.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperCredentials {
    #[serde(default)]
    username: String,
    #[serde(default)]
    secret: String,
}

/// Returns the helper for the registry `domain`.
pub(crate) fn helper_for<'a>(options: &'a RegistryOptions, domain: &str) -> Option<&'a str> {
    let mut helpers = options.credential_helpers.iter();
    let found = helpers.find(|(address, _)| is_same_registry(&registry_of(address), domain));
    found.map(|(_, helper)| helper.as_str())
}

/// Asks the helper for the registry `domain`, if there is one. Returns an anonymous account if the helper
/// knows none.
///
/// # Errors
/// Fails with a message for the user if the helper fails.
pub(crate) async fn ask(options: &RegistryOptions, domain: &str) -> Result<Account, String> {
    let Some(helper) = helper_for(options, domain) else {
        return Ok(Account::default());
    };
    let program = if helper.starts_with('/') {
        helper.to_owned()
    } else {
        format!("docker-credential-{helper}")
    };
    // Helpers know Docker Hub by this address.
    let address = if domain == DOCKER_HUB {
        "https://index.docker.io/v1/"
    } else {
        domain
    };
    let answer = timeout(HELPER_TIMEOUT, run(&program, address)).await;
    let answer = answer.map_err(|_| format!("{program} does not answer"))??;
    let Some(answer) = answer else {
        return Ok(Account::default());
    };
    let found: HelperCredentials = shoal_model::go_json::from_slice(&answer)
        .map_err(|error| format!("{program} returned invalid JSON: {error}"))?;
    if found.secret.is_empty() {
        return Err(format!("the answer of {program} has no Secret"));
    }
    Ok(if found.username == TOKEN_USER {
        Account {
            identity: found.secret,
            ..Account::default()
        }
    } else {
        Account {
            user: found.username,
            password: found.secret,
            ..Account::default()
        }
    })
}

/// Returns the output of a helper, or `None` if it has no credentials for the address.
async fn run(program: &str, address: &str) -> Result<Option<Vec<u8>>, String> {
    let failed = |error: io::Error| format!("cannot run {program}: {error}");
    let running = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let running = Running(running.map_err(failed)?);
    let (status, output, errors) = running.finish(address).await.map_err(failed)?;
    if status.success() {
        return Ok(Some(output));
    }
    // Helpers write their errors to standard output, and programs that they run to standard error.
    let said = [&output, &errors].map(|text| {
        let text = String::from_utf8_lossy(text);
        text.trim().chars().take(LONGEST).collect::<String>()
    });
    let message = said.join(" ").trim().to_owned();
    if message.contains("credentials not found") {
        return Ok(None);
    }
    Err(format!("{program} failed: {message} ({status})"))
}

/// A helper that has not answered yet. Dropping the value also kills the programs that the helper runs,
/// which are in its process group.
struct Running(Child);

impl Running {
    /// Sends the address to the helper. Returns its exit status, its output and its errors.
    async fn finish(mut self, address: &str) -> io::Result<(ExitStatus, Vec<u8>, Vec<u8>)> {
        if let Some(mut input) = self.0.stdin.take() {
            // A program that fails early does not read its input.
            let _ = input.write_all(address.as_bytes()).await;
        }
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
            tracing::warn!(%error, "cannot end a credential helper");
        }
    }
}

async fn read(source: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut source) = source {
        source.read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn a_stopped_helper_takes_its_own_programs_along() {
        let folder = tempfile::tempdir().expect("folder");
        let program = folder.path().join("helper");
        let pipe = folder.path().join("pipe");
        // The inner program keeps the pipe open for as long as it lives.
        let script = format!(
            "#!/bin/sh\nmkfifo {0}\nsh -c 'exec 3>{0}; sleep 1000; true' &\nwait\n",
            pipe.display()
        );
        std::fs::write(&program, script).expect("write");
        std::fs::set_permissions(&program, Permissions::from_mode(0o755)).expect("mode");
        let path = program.display().to_string();
        let helper = tokio::spawn(async move { run(&path, "reg.test").await });

        let opened = async {
            loop {
                // Opening waits until the inner program has opened the other end.
                match tokio::fs::File::open(&pipe).await {
                    Ok(pipe) => break pipe,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        let mut pipe = timeout(HELPER_TIMEOUT, opened)
            .await
            .expect("the helper runs");
        helper.abort();
        let mut rest = Vec::new();
        let end = timeout(HELPER_TIMEOUT, pipe.read_to_end(&mut rest)).await;
        assert_eq!(end.expect("the inner program has ended").expect("read"), 0);
    }
}
