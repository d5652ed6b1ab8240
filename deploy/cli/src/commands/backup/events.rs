//! Shows the progress of a long request about backups.

use shoal_api_types::BackupEvent;
use shoal_cli_client::Request;
use shoal_cli_client::stream::each_document;
use shoal_render::exit::fail;
use shoal_render::{human, output};

use crate::commands::volume::cluster::size;

/// Prints results to standard output, and progress to standard error. Steps of ten percent keep logs short.
pub(crate) async fn follow(request: Request<'_>) -> anyhow::Result<()> {
    let mut shown = String::new();
    let mut end = Err(fail(
        1,
        "the connection to the daemon broke before the work had ended",
    ));
    let each = |document| {
        let event: BackupEvent = serde_json::from_value(document)?;
        let about = |text: &str| human::printable(&format!("{}: {text}", event.name));
        if event.is_end {
            end = match event.error.as_str() {
                "" => Ok(()),
                error => Err(fail(1, human::printable(error))),
            };
        } else if !event.error.is_empty() {
            output::note(about(&format!("failed: {}", event.error)));
        } else if !event.message.is_empty() {
            output::line(about(&event.message))?;
        } else if !event.step.is_empty() {
            let line = about(&progress(&event));
            if line != shown {
                output::note(&line);
                shown = line;
            }
        }
        Ok(())
    };
    each_document(request.send().await?.into_body(), each).await?;
    end
}

fn progress(event: &BackupEvent) -> String {
    let step = &event.step;
    match (event.done_bytes, event.total_bytes) {
        (..1_000_000, 0) => step.clone(),
        (done, 0) => format!("{step}, over {}", size(1 << done.ilog2())),
        (done, total) => format!(
            "{step}, {}% of {}",
            (done.saturating_mul(10) / total).min(10) * 10,
            size(total)
        ),
    }
}
