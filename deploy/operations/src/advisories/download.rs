//! Downloads advisories from a server with the layout of OSV's bucket.

use std::path::Path;
use std::time::Duration;

use futures::TryStreamExt;
use http::StatusCode;
use http::header::{ETAG, IF_NONE_MATCH};
use serde::{Deserialize, Serialize};
use shoal_advisory::{Ecosystem, Origin};
use shoal_api_types::{AdvisoryChange, check_advisory_import_size};
use shoal_proto::error::{Failure, chain};

use super::store::IDLE_TIMEOUT;
use super::{Advisories, internal};

/// Longest time between two checks of the schedule, and so between two tries after a failure.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// The last download of an ecosystem. The time of its file keeps the schedule across restarts.
#[derive(Serialize, Deserialize)]
struct Marker {
    /// `None` if the server has sent none.
    etag: Option<String>,
    circumstances: Circumstances,
    /// The result that another import of the same file would have.
    repeated: AdvisoryChange,
}

/// After a change of any of these, an import of the same file could have another result.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Circumstances {
    url: String,
    release: String,
    /// The checksum of the ecosystem's records, which users can remove or replace. `None` without a database.
    checksum: Option<u64>,
}

pub(super) async fn update(
    advisories: &Advisories,
    ecosystem: Ecosystem,
) -> Result<AdvisoryChange, Failure> {
    let url = format!("{}/{ecosystem}/all.zip", advisories.store.options.source);
    import(advisories, ecosystem, &url)
        .await
        .map_err(|failure| {
            Failure::unavailable(format!("cannot import {}: {failure}", without_login(&url)))
        })
}

async fn import(
    advisories: &Advisories,
    ecosystem: Ecosystem,
    url: &str,
) -> Result<AdvisoryChange, Failure> {
    let path = advisories.store.folder.join(marker_of(ecosystem));
    let before = circumstances(advisories, ecosystem, url).await?;
    let last = read_marker(&path).await;
    let last = last.filter(|last| last.circumstances == before);

    let etag = last.as_ref().and_then(|last| last.etag.as_deref());
    let answer = ask(advisories, url, etag).await?;
    if answer.status() == StatusCode::NOT_MODIFIED
        && let Some(last) = last
    {
        write_marker(&path, &last).await?;
        return Ok(last.repeated);
    }

    check_advisory_import_size(answer.content_length().unwrap_or(0))?;
    let etag = answer.headers().get(ETAG);
    let etag = etag.and_then(|etag| etag.to_str().ok()).map(str::to_owned);
    let chunks = answer.bytes_stream();
    let chunks = chunks.map_err(|error| Failure::unavailable(chain(&error.without_url())));
    let change = advisories.store.import(chunks, Origin::Download).await?;

    let marker = Marker {
        etag,
        circumstances: circumstances(advisories, ecosystem, url).await?,
        repeated: AdvisoryChange {
            changed: 0,
            known: change.changed + change.known,
            ..change.clone()
        },
    };
    write_marker(&path, &marker).await?;
    Ok(change)
}

async fn ask(
    advisories: &Advisories,
    url: &str,
    etag: Option<&str>,
) -> Result<reqwest::Response, Failure> {
    let mut request = advisories.engine.registry().web_client()?.get(url);
    if let Some(etag) = etag {
        request = request.header(IF_NONE_MATCH, etag);
    }

    tokio::time::timeout(IDLE_TIMEOUT, request.send())
        .await
        .map_err(|_| Failure::unavailable("the server does not answer"))?
        .and_then(|answer| answer.error_for_status())
        .map_err(|error| Failure::unavailable(chain(&error.without_url())))
}

async fn circumstances(
    advisories: &Advisories,
    ecosystem: Ecosystem,
    url: &str,
) -> Result<Circumstances, Failure> {
    let checksum = advisories
        .store
        .read(move |data| data.checksum_of(ecosystem));
    Ok(Circumstances {
        checksum: checksum.await?,
        url: without_login(url).to_owned(),
        release: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

/// Returns `None` if the file is missing or unreadable. That costs only a whole download.
async fn read_marker(path: &Path) -> Option<Marker> {
    serde_json::from_slice(&tokio::fs::read(path).await.ok()?).ok()
}

async fn write_marker(path: &Path, marker: &Marker) -> Result<(), Failure> {
    let json = serde_json::to_vec(marker).map_err(internal)?;
    tokio::fs::write(path, json).await.map_err(internal)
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
