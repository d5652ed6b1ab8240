//! Downloads advisories from a server with the layout of OSV's bucket.

use std::path::Path;
use std::time::Duration;

use futures::TryStreamExt;
use shoal_advisory::{Ecosystem, Origin};
use shoal_api_types::AdvisoryChange;
use shoal_proto::error::{Failure, chain};

use super::store::IDLE_TIMEOUT;
use super::{Advisories, internal};

/// Longest time between two checks of the schedule, and so between two tries after a failure.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);

pub(super) async fn update(
    advisories: &Advisories,
    ecosystem: Ecosystem,
) -> Result<AdvisoryChange, Failure> {
    let store = &advisories.store;
    let url = format!("{}/{ecosystem}/all.zip", store.options.source);
    let change = import(advisories, &url).await.map_err(|failure| {
        Failure::unavailable(format!("cannot import {}: {failure}", without_login(&url)))
    })?;

    // The time of this file keeps the schedule across restarts.
    let marker = store.folder.join(marker_of(ecosystem));
    tokio::fs::write(marker, "\n").await.map_err(internal)?;
    Ok(change)
}

async fn import(advisories: &Advisories, url: &str) -> Result<AdvisoryChange, Failure> {
    let request = advisories.engine.registry().web_client()?.get(url).send();
    let answer = tokio::time::timeout(IDLE_TIMEOUT, request)
        .await
        .map_err(|_| Failure::unavailable("the server does not answer"))?
        .and_then(|answer| answer.error_for_status())
        .map_err(|error| Failure::unavailable(chain(&error.without_url())))?;

    let chunks = answer.bytes_stream();
    let chunks = chunks.map_err(|error| Failure::unavailable(chain(&error.without_url())));
    advisories.store.import(chunks, Origin::Download).await
}

pub(super) async fn on_schedule(advisories: &Advisories) {
    let store = &advisories.store;
    let Some(every) = store.options.update_every else {
        return;
    };

    loop {
        for &ecosystem in &store.options.ecosystems {
            if age(&store.folder.join(marker_of(ecosystem))).is_some_and(|age| age < every) {
                continue;
            }
            match update(advisories, ecosystem).await {
                Ok(change) => log(ecosystem, &change),
                Err(failure) => tracing::warn!(%failure, "cannot update the advisories"),
            }
        }
        tokio::time::sleep(every.min(CHECK_INTERVAL)).await;
    }
}

fn log(ecosystem: Ecosystem, change: &AdvisoryChange) {
    tracing::info!(%ecosystem, change.changed, "updated the advisories");
    if change.skipped > 0 {
        let warnings = change.warnings.join(". ");
        tracing::warn!(%ecosystem, change.skipped, %warnings, "skipped invalid advisories");
    }
}

fn marker_of(ecosystem: Ecosystem) -> String {
    format!("{ecosystem}.downloaded")
}

fn age(file: &Path) -> Option<Duration> {
    file.metadata().ok()?.modified().ok()?.elapsed().ok()
}

fn without_login(url: &str) -> &str {
    url.rsplit_once('@').map_or(url, |(_, rest)| rest)
}
