//! The text of a Compose file or of a file of variables.

use std::path::Path;
use std::sync::Arc;

use shoal_proto::syntax::text::NotText;

use crate::diagnostic::{Diagnostic, Position, Result};

/// Returns a decoded file with `\n` at the ends of its lines, or its fault with the position.
pub(crate) fn of(
    file: &Arc<Path>,
    decoded: std::result::Result<String, NotText>,
) -> Result<String> {
    match decoded {
        Ok(text) => Ok(text.replace("\r\n", "\n").replace('\r', "\n")),
        Err(error) => {
            let mut position = Position::start(file);
            position.line = error.line;
            Err(Diagnostic::at(Some(&position), error.to_string()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8]) -> String {
        of(
            &Path::new("f").into(),
            shoal_proto::syntax::text::decode_exact(bytes),
        )
        .unwrap_or_else(|error| error.to_string())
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

        assert!(
            decoded(b"a: 1\nb: \xe9\n").starts_with("f:2:1: the file contains an invalid byte")
        );
        assert_eq!(decoded(b"# \xe9\na: 1"), "# \u{fffd}\na: 1");
    }
}
