//! The text of a Dockerfile or of an ignore file.

use crate::Error;

/// Decodes a file, and replaces the line ends of the old Macintosh if the file has no others.
///
/// # Errors
/// Fails if the file is no text.
pub fn decode(file_name: &str, bytes: &[u8]) -> Result<String, Error> {
    let text = shoal_proto::syntax::text::decode_exact(bytes).map_err(|error| {
        let line = u32::try_from(error.line).unwrap_or(u32::MAX);
        Error::new(format!("{file_name}: {error}")).at((line, line))
    })?;

    match text.contains('\n') {
        true => Ok(text),
        false => Ok(text.replace('\r', "\n")),
    }
}
