//! The bytes of a text file as editors save it.

use crate::{Error, range};

/// Decodes a file: removes a byte-order mark, and replaces other bytes in comments.
///
/// # Errors
/// Fails if the file is UTF-16, or if a line other than a comment is not UTF-8.
pub fn decode(file_name: &str, bytes: &[u8]) -> Result<String, Error> {
    if let Some(encoding) = wide_encoding(bytes) {
        return Err(Error::new(format!(
            "{file_name} is saved as {encoding}: save it as UTF-8"
        )));
    }

    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Ok(with_line_ends(text.to_owned()));
    }

    for (line, number) in bytes.split(|byte| *byte == b'\n').zip(1..) {
        let is_comment = line.trim_ascii_start().starts_with(b"#");
        if let (false, Err(error)) = (is_comment, std::str::from_utf8(line)) {
            let byte = line[error.valid_up_to()];
            return Err(Error {
                message: format!(
                    "{file_name}: line {number} has a byte that is not UTF-8 (0x{byte:02X}): save the \
                     file as UTF-8"
                ),
                ranges: vec![range(number, number)],
            });
        }
    }

    Ok(with_line_ends(String::from_utf8_lossy(bytes).into_owned()))
}

/// Names the encoding if it has two or four bytes a letter, which is what some Windows programs write.
fn wide_encoding(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] => return Some("UTF-32"),
        [0xff, 0xfe, ..] => return Some("UTF-16 (little endian)"),
        [0xfe, 0xff, ..] => return Some("UTF-16 (big endian)"),
        _ => {}
    }

    // Without a mark, every second byte of English text is zero.
    let begin = &bytes[..bytes.len().min(64) & !1];
    let zeros = |offset: usize| {
        begin
            .iter()
            .skip(offset)
            .step_by(2)
            .filter(|byte| **byte == 0)
            .count()
    };
    let letters = begin.len() / 2;
    match (zeros(0), zeros(1)) {
        (0, odd) if odd > 0 && odd == letters => Some("UTF-16 (little endian)"),
        (even, 0) if even > 0 && even == letters => Some("UTF-16 (big endian)"),
        _ => None,
    }
}

/// Replaces line ends of the old Macintosh, where a file has no others.
fn with_line_ends(text: String) -> String {
    if text.contains('\n') || !text.contains('\r') {
        return text;
    }
    text.replace('\r', "\n")
}
