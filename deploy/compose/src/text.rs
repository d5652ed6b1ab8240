//! The text of a Compose file or of a file of variables.

use std::path::Path;
use std::sync::Arc;

use crate::diagnostic::{Diagnostic, Position, Result};

/// Returns the text of a file with `\n` at the ends of its lines.
pub(crate) fn decode(file: &Arc<Path>, bytes: &[u8]) -> Result<String> {
    match shoal_proto::text::decode(bytes) {
        Ok(text) => Ok(text.replace("\r\n", "\n").replace('\r', "\n")),
        Err(error) => {
            let mut position = Position::start(file);
            position.line = error.line;
            Err(Diagnostic::at(Some(&position), error.to_string()))
        }
    }
}

/// Returns a warning at the first byte that [`decode`] has replaced.
pub(crate) fn damage(file: &Arc<Path>, text: &str) -> Option<Diagnostic> {
    let (before, _) = text.split_once(char::REPLACEMENT_CHARACTER)?;
    let mut position = Position::start(file);
    position.advance(before);
    let message = "the file has bytes that are not UTF-8, which become U+FFFD; save it as UTF-8";
    Some(Diagnostic::at(Some(&position), message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8]) -> String {
        decode(&Path::new("f").into(), bytes).unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn all_line_ends_give_the_same_text() {
        for text in ["a: é🐟\nb\n", "\u{feff}a: é🐟\r\nb\r\n", "a: é🐟\rb\r"] {
            assert_eq!(decoded(text.as_bytes()), "a: é🐟\nb\n");
        }
    }

    #[test]
    fn other_bytes_are_named_with_their_position() {
        assert!(decoded(b"a: 1\n\0b: 2").starts_with("f:2:1: the file contains a NUL"));

        let warning = damage(&Path::new("f").into(), &decoded(b"a: 1\nb: \xe9\n")).unwrap();
        assert!(warning.to_string().starts_with("f:2:4: the file has bytes"));
    }
}
