//! Decodes files as editors and shells of all systems save them.

use std::path::Path;
use std::sync::Arc;

use crate::diagnostic::{Diagnostic, Position, Result};

/// Returns the text of a file in UTF-8 or UTF-16, without a byte-order mark and with `\n` at the
/// ends of its lines.
pub(crate) fn decode(file: &Arc<Path>, bytes: &[u8]) -> Result<String> {
    decode_with(file, bytes, utf8)
}

/// Decodes a file of variables, which may have any encoding that extends ASCII. Each byte that is
/// not UTF-8 becomes U+FFFD, which is also what a container gets from Compose.
pub(crate) fn decode_lossy(file: &Arc<Path>, bytes: &[u8]) -> Result<String> {
    decode_with(file, bytes, |bytes| (lossy_utf8(bytes), true))
}

fn decode_with(
    file: &Arc<Path>,
    bytes: &[u8],
    unless_utf16: fn(&[u8]) -> (String, bool),
) -> Result<String> {
    // Without a mark, the first character tells the encoding, because it is ASCII.
    let (text, is_whole) = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, _, ..] => utf16(bytes, u16::from_be_bytes),
        _ => unless_utf16(bytes),
    };
    let text = text
        .trim_start_matches('\u{feff}')
        .replace("\r\n", "\n")
        .replace('\r', "\n");

    // A YAML parser takes a zero for the end of the file, and would drop the rest in silence.
    let Some(end) = text.find('\0').or((!is_whole).then_some(text.len())) else {
        return Ok(text);
    };
    let mut position = Position::start(file);
    position.advance(&text[..end]);
    let message = "the file is not text in UTF-8 or UTF-16; save it as UTF-8";
    Err(Diagnostic::at(Some(&position), message))
}

/// Returns the text up to the first invalid byte, and whether that is the whole text.
fn utf8(bytes: &[u8]) -> (String, bool) {
    let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    (valid.to_owned(), valid.len() == bytes.len())
}

/// Replaces each invalid byte as Go does. `String::from_utf8_lossy` replaces up to three at once.
fn lossy_utf8(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}

/// Returns the text up to the first invalid character, and whether that is the whole text.
fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_whole = text.encode_utf16().count() * 2 == bytes.len();
    (text, is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8]) -> String {
        decode(&Path::new("f").into(), bytes).unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn all_encodings_and_line_ends_give_the_same_text() {
        for text in ["a: é🐟\nb\n", "\u{feff}a: é🐟\r\nb\r\n", "a: é🐟\rb\r"] {
            let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes(), &little, &big] {
                assert_eq!(decoded(bytes), "a: é🐟\nb\n");
            }
        }
    }

    #[test]
    fn other_bytes_are_refused_with_their_position() {
        assert!(decoded(b"a: 1\nb: \xe9\n").starts_with("f:2:4: the file is not text"));
        assert!(decoded(b"a: 1\n\0b: 2").starts_with("f:2:1: "));
        assert!(decoded(b"\xff\xfea\0b").starts_with("f:1:2: "));
    }
}
