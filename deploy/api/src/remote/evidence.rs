//! The output of a task's container, which its node sends for the diagnosis of a service.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use shoal_api_types::{Evidence, FailedCheck};
use shoal_engine::container::LogOptions;
use shoal_engine::model::{Health, HealthLogEntry};
use shoal_proto::error::Failure;

use super::container_of;
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

const LOG_LINES: usize = 10;
const LINE_CHARACTERS: usize = 500;

pub(super) async fn of_task(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let id = container_of(&context, request.id())?;
    let mut evidence = Evidence::default();

    if request.query.text("health") == "true" {
        let container = context.engine.containers().inspect(&id, false).await?;
        let condemning = context.engine.containers().condemning_check(&id)?;
        let check = condemning.or_else(|| container.state.health.and_then(last_failed_check));
        evidence.health_check = check.map(|check| FailedCheck {
            exit_code: check.exit_code,
            output: check.output,
        });
    }
    match last_lines(&context, &id).await {
        Ok(lines) => evidence.log_lines = lines,
        Err(failure) => evidence.error = failure.message,
    }
    json(&evidence)
}

/// The stop of a container may kill a last check, so an earlier one with an output is the better evidence.
fn last_failed_check(health: Health) -> Option<HealthLogEntry> {
    let failed = health.log?.into_iter().filter(|check| check.exit_code != 0);
    failed.max_by_key(|check| !check.output.is_empty())
}

async fn last_lines(context: &Context, id: &str) -> Result<Vec<String>, Failure> {
    let options = LogOptions {
        tail: Some(LOG_LINES),
        ..LogOptions::default()
    };
    let records = context.engine.containers().logs(id, options).await?;
    records
        .take(LOG_LINES)
        .map_ok(|record| shorten(&record.data))
        .try_collect()
        .await
}

fn shorten(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line.trim_ascii_end());
    match line.char_indices().nth(LINE_CHARACTERS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_become_text_of_a_limited_length() {
        assert_eq!(shorten(b"a\xff\r\n"), "a\u{fffd}");
        assert_eq!(shorten("ä".repeat(9000).as_bytes()), "ä".repeat(500) + "…");
    }
}
