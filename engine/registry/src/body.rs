//! Reads the body of a registry's answer.

use std::error::Error;
use std::io;

use bytes::Bytes;
use http::Version;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use reqwest::Response;

/// Returns the next part of the body, or `None` at its end.
///
/// A body without a length ends with its connection. Some servers close it without ending TLS first, and dockerd
/// accepts that. Only for documents whose digest or syntax shows a missing end.
///
/// # Errors
/// Fails if the connection breaks, or ends before an announced end of the body.
pub(crate) async fn next_chunk(answer: &mut Response) -> reqwest::Result<Option<Bytes>> {
    match answer.chunk().await {
        Err(error) if ends_with_connection(answer) && is_end_of_connection(&error) => Ok(None),
        other => other,
    }
}

fn ends_with_connection(answer: &Response) -> bool {
    let headers = answer.headers();
    answer.version() <= Version::HTTP_11
        && !headers.contains_key(CONTENT_LENGTH)
        && !headers.contains_key(TRANSFER_ENCODING)
}

fn is_end_of_connection(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::UnexpectedEof)
}
