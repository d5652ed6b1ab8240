//! Runs the commands of `post_start`, `pre_stop` and `develop.watch` in a container.

use anyhow::ensure;
use serde_json::json;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_compose::machine::variables;
use shoal_compose::model::Hook;

use crate::commands::attach::{self, Streams};

/// Runs a hook to its end, and prints its output. Fails unless it exits with code 0.
pub(super) async fn run(context: &Context, container: &str, hook: &Hook) -> anyhow::Result<()> {
    let client = &context.client;
    let body = json!({
        "AttachStdout": true,
        "AttachStderr": true,
        "Cmd": hook.command,
        "Env": variables(&hook.environment),
        "Privileged": hook.privileged,
        "User": hook.user.as_deref().unwrap_or_default(),
        "WorkingDir": hook.working_dir.as_deref().unwrap_or_default(),
    });
    let create = client.post(format!("/containers/{container}/exec"));
    let created = create.body(body).json().await?;
    let id = created.text("Id");

    let start = client.post(format!("/exec/{id}/start")).body(json!({}));
    let streams = Streams {
        stdin: false,
        tty: false,
        detach_keys: Vec::new(),
    };
    attach::copy(start.hijack().await?, streams).await?;

    let code = client
        .fetch(format!("/exec/{id}/json"))
        .await?
        .number("ExitCode");
    ensure!(code == 0, "the hook exited with code {code}");
    Ok(())
}
