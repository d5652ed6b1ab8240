//! Programs that store credentials: `docker-credential-NAME`. Such a program takes its operation as
//! the argument, reads standard input, and writes the result or an error to standard output.

use std::process::Stdio;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::{Credentials, Registry};
use crate::look::Look as _;

/// User name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

/// Returns the file name of a helper. The tests pass a path instead of a name.
fn program(name: &str) -> String {
    if name.starts_with('/') {
        name.to_owned()
    } else {
        format!("docker-credential-{name}")
    }
}

/// Runs a helper. Returns its output, or `None` if the helper has no login for the registry.
async fn call(name: &str, operation: &str, input: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let program = program(name);
    let mut child = Command::new(&program)
        .arg(operation)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that fails early does not read its input. Its exit status then tells why.
        let _ = stdin.write_all(input.as_bytes()).await;
    }

    let output = child
        .wait_with_output()
        .await
        .with_context(|| format!("cannot read the output of {program}"))?;
    if output.status.success() {
        return Ok(Some(output.stdout));
    }

    let message = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if message.contains("credentials not found") {
        return Ok(None);
    }
    let message = if message.is_empty() {
        output.status.to_string()
    } else {
        message
    };
    bail!("{program} {operation} failed: {message}")
}

/// Returns the credentials that a helper has stored for a registry.
pub(super) async fn get(name: &str, registry: &Registry) -> anyhow::Result<Option<Credentials>> {
    let Some(output) = call(name, "get", registry.key()).await? else {
        return Ok(None);
    };

    let found: Value = serde_json::from_slice(&output)
        .with_context(|| format!("{} returned invalid JSON", program(name)))?;
    let user = found.text("Username").to_owned();
    let secret = found.text("Secret").to_owned();
    let credentials = if user == TOKEN_USER {
        Credentials {
            identity_token: secret,
            ..Credentials::default()
        }
    } else {
        Credentials {
            username: user,
            password: secret,
            ..Credentials::default()
        }
    };
    Ok((!credentials.is_empty()).then_some(credentials))
}

/// Passes credentials to a helper.
pub(super) async fn store(
    name: &str,
    registry: &Registry,
    credentials: &Credentials,
) -> anyhow::Result<()> {
    let (user, secret) = if credentials.identity_token.is_empty() {
        (credentials.username.as_str(), &credentials.password)
    } else {
        (TOKEN_USER, &credentials.identity_token)
    };
    let login = json!({"ServerURL": registry.key(), "Username": user, "Secret": secret});
    call(name, "store", &login.to_string()).await.map(drop)
}

/// Makes a helper forget the credentials for a registry.
pub(super) async fn erase(name: &str, registry: &Registry) -> anyhow::Result<()> {
    call(name, "erase", registry.key()).await.map(drop)
}
