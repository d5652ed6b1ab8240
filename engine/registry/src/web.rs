//! Imports archives from web servers: `docker import https://…`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use reqwest::{Client, Response, Url};
use shoal_image::{ByteStream, ImportRequest, ProgressStream};
use shoal_model::ProgressMessage;
use shoal_proto::error::{Failure, chain};
use tokio::time::timeout;

use crate::progress::{Bar, Reporter, stream};
use crate::registry::Shared;

/// Time after which a server that sends nothing has failed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Asks for the archive at `address`. Returns as soon as the server has answered; the stream imports the
/// archive, and its last message has the ID of the image.
pub(crate) async fn import(
    shared: Arc<Shared>,
    client: &Client,
    address: &str,
    mut request: ImportRequest,
) -> Result<ProgressStream, Failure> {
    let url = parse(address)?;
    let shown = without_password(&url);
    let failed = |reason: &str| format!("cannot download {shown}: {reason}");
    let answer = timeout(IDLE_TIMEOUT, client.get(url).send())
        .await
        .map_err(|_| Failure::unavailable(failed("the server does not answer")))?
        .map_err(|error| Failure::unavailable(failed(&chain(&error.without_url()))))?;
    match answer.status() {
        status if status.is_success() => {}
        StatusCode::NOT_FOUND => {
            return Err(Failure::not_found(failed("the server does not have it")));
        }
        status => {
            let reason = format!("the server answers {status}");
            return Err(Failure::unavailable(failed(&reason)));
        }
    }

    if request.message.is_empty() {
        request.message = format!("Imported from {shown}");
    }
    Ok(stream(move |reporter| async move {
        let line = format!("Downloading from {shown}");
        reporter.line(ProgressMessage::status(line)).await;
        let content = content(answer, &reporter);
        // Some clients close the connection after the first line. The import then goes on.
        let import = tokio::spawn(async move { shared.images.import(content, request).await });
        let id = import.await.map_err(|error| Failure::internal(&error))??;
        reporter.line(ProgressMessage::status(id.to_string())).await;
        Ok(())
    }))
}

/// Parses the address of an archive. As in dockerd, an address without a scheme means HTTP.
fn parse(address: &str) -> Result<Url, Failure> {
    let complete = if address.contains("://") {
        address.to_owned()
    } else {
        format!("http://{address}")
    };
    let url = Url::parse(&complete)
        .map_err(|error| Failure::invalid(format!("invalid URL {address:?}: {error}")))?;
    if !["http", "https"].contains(&url.scheme()) {
        return Err(Failure::invalid(format!(
            "cannot import from {}: only http and https are supported",
            without_password(&url)
        )));
    }
    Ok(url)
}

/// Returns the URL as messages and the image's history show it.
fn without_password(url: &Url) -> String {
    let mut url = url.clone();
    // This fails only for URLs without a host, which have no user.
    let _ = url.set_username("");
    let _ = url.set_password(None);
    url.to_string()
}

/// Returns the body of an answer, and shows how much of it has arrived.
fn content(answer: Response, reporter: &Reporter) -> ByteStream {
    let total = answer.content_length().unwrap_or(0);
    let state = (answer, Bar::new(reporter, ""), 0);
    Box::pin(futures::stream::try_unfold(
        state,
        move |(mut answer, mut bar, mut current)| async move {
            let chunk = timeout(IDLE_TIMEOUT, answer.chunk()).await;
            let chunk = chunk
                .map_err(|_| io::Error::other("the server has stopped sending the archive"))?
                .map_err(|error| {
                    let reason = chain(&error.without_url());
                    io::Error::other(format!("the download has failed: {reason}"))
                })?;
            let Some(chunk) = chunk else { return Ok(None) };
            current += chunk.len() as u64;
            bar.show("Importing", current, total.max(current));
            Ok(Some((chunk, (answer, bar, current))))
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_dockerd_reads_them() {
        let url = |text: &str| parse(text).map(|url| url.to_string());
        let plain = "http://files.test/a.tar";
        assert_eq!(url("files.test/a.tar").as_deref(), Ok(plain));
        assert_eq!(url(plain).as_deref(), Ok(plain));
        let secret = parse("https://me:secret@files.test/a.tar").unwrap();
        assert_eq!(without_password(&secret), "https://files.test/a.tar");
        for wrong in ["ftp://me:secret@files.test/a.tar", "http://", "file:///a"] {
            let failure = url(wrong).unwrap_err();
            assert!(!failure.message.contains("secret"), "{failure:?}");
        }
    }
}
