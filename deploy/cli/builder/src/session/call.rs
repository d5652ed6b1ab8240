//! Parts that the services of the session share.

use std::io;
use std::path::Path;

use futures::stream::BoxStream;
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic_prost::ProstCodec;

use super::MAX_MESSAGE;

/// Messages of an answer.
pub(super) type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// Returns the server side of one gRPC call with these messages.
pub(super) fn grpc<Answer, Question>() -> tonic::server::Grpc<ProstCodec<Answer, Question>>
where
    Answer: prost::Message + Send + 'static,
    Question: prost::Message + Default + Send + 'static,
{
    tonic::server::Grpc::new(ProstCodec::default())
        .apply_max_message_size_config(Some(MAX_MESSAGE), None)
}

/// Returns the texts with this name in the metadata of a call. The daemon encodes texts that a header
/// cannot hold, and says so in a second field.
pub(super) fn texts(metadata: &MetadataMap, name: &str) -> Vec<String> {
    let is_encoded = metadata.contains_key(format!("{name}-encoded"));
    let values = metadata.get_all(name).into_iter();
    values
        .map(|value| {
            let bytes = value.as_encoded_bytes();
            match is_encoded {
                true => form_urlencoded::parse(bytes)
                    .map(|(text, _)| text.into_owned())
                    .collect(),
                false => String::from_utf8_lossy(bytes).into_owned(),
            }
        })
        .collect()
}

/// Returns the status for a file that cannot be used.
pub(super) fn failed(what: &str, path: &Path, error: &io::Error) -> Status {
    let text = format!("cannot {what} {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::NotFound => Status::not_found(text),
        io::ErrorKind::PermissionDenied => Status::permission_denied(text),
        _ => Status::unknown(text),
    }
}
