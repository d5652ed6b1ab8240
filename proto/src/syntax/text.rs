//! Reads text files that people and other programs have written.

use std::io;
use std::path::Path;

const PEM_BEGIN: &str = "-----BEGIN ";

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the file contains {found}; save it as UTF-8")]
pub struct NotText {
    found: &'static str,
    /// The first line with the fault, counted from 1.
    pub line: usize,
}

/// Reads a text file, see [`decode`].
///
/// # Errors
/// Fails if the file cannot be read, or contains a NUL.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Returns the text of [`decode_unchecked`], without the further marks that some programs add.
///
/// # Errors
/// Fails if the text contains a NUL. A YAML parser would drop the rest of the file in silence.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = decode_unchecked(bytes);
    match text.split_once('\0') {
        Some((before, _)) => Err(NotText {
            found: "a NUL",
            line: before.split('\n').count(),
        }),
        None => Ok(text.trim_start_matches('\u{feff}').to_owned()),
    }
}

/// Returns the text of a file that configures something, where a replaced byte would give a wrong name or password.
///
/// # Errors
/// Fails as [`decode`] does, and if a line other than a comment has an invalid byte.
pub fn decode_exact(bytes: &[u8]) -> Result<String, NotText> {
    let text = decode(bytes)?;
    let is_damaged = |line: &str| {
        line.contains(char::REPLACEMENT_CHARACTER) && !line.trim_start().starts_with('#')
    };
    let damaged = text
        .split('\n')
        .position(|line| line.split('\r').any(is_damaged));
    match damaged {
        // A valid file may contain the character itself.
        Some(index) if encoding_rs::UTF_8.decode(bytes).2 => Err(NotText {
            found: "an invalid byte",
            line: index + 1,
        }),
        _ => Ok(text),
    }
}

/// Decodes UTF-8, or UTF-16 if a byte order mark says so, and removes the mark. Invalid bytes become
/// U+FFFD, so that one of them, for example in a comment, does not spoil the rest.
///
/// Prefer [`decode`], unless a NUL is harmless or nobody could correct the file.
pub fn decode_unchecked(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// Returns the passphrase in a file: its first line, whichever editor has saved it.
///
/// # Errors
/// Returns the reason if the line is empty or is no text. Replaced bytes would make a weak passphrase.
pub fn passphrase(file: &[u8]) -> Result<String, &'static str> {
    match decode_unchecked(file).lines().next() {
        None | Some("") => Err("its first line is empty"),
        Some(line) if line.contains(char::REPLACEMENT_CHARACTER) => {
            Err("its first line is neither UTF-8 nor UTF-16")
        }
        Some(line) => Ok(line.to_owned()),
    }
}

/// Returns whether a file has text after the line that [`passphrase`] takes.
pub fn has_further_lines(file: &[u8]) -> bool {
    let text = decode_unchecked(file);
    text.lines().skip(1).any(|line| !line.trim().is_empty())
}

/// Returns whether a password is the first line of a key or certificate, which is equal in all such files.
pub fn is_pem_header(password: &str) -> bool {
    password.starts_with(PEM_BEGIN)
}

/// Mends a PEM text that was joined from several files. A byte order mark before a file, or a missing line break after
/// it, would hide the next block.
pub fn mend_pem(text: &str) -> String {
    let mut mended = String::new();
    for line in text.replace('\u{feff}', "").split_inclusive('\n') {
        match line.split_once(PEM_BEGIN) {
            Some((end, label)) if end.starts_with("-----END ") => {
                mended.extend([end.trim_end(), "\n", PEM_BEGIN, label]);
            }
            _ => mended.push_str(line),
        }
    }
    mended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_does_not_depend_on_the_editor() {
        for file in [
            &b"a "[..],
            b"a \r\n\xe9\0",
            b"\xef\xbb\xbfa \n",
            b"\xff\xfea\0 \0\r\0\n\0",
        ] {
            assert_eq!(passphrase(file).unwrap(), "a ");
        }
        for file in [&b""[..], b"\xef\xbb\xbf\r\nsecond", b"caf\xe9"] {
            assert!(passphrase(file).is_err(), "{file:?}");
        }
    }

    #[test]
    fn blank_lines_are_no_further_lines() {
        for file in [&b"a"[..], b"a\r\n\r\n \t\n", b"\xff\xfea\0\r\0\n\0"] {
            assert!(!has_further_lines(file), "{file:?}");
        }
        assert!(has_further_lines(b"a\n\nb"));
    }

    #[test]
    fn joined_blocks_of_pem_get_their_own_lines() {
        let block = "-----BEGIN A-----\nQQ==\n-----END A-----";
        for joint in ["", " ", "\u{feff}", "\n\u{feff}"] {
            assert_eq!(mend_pem(&[block; 3].join(joint)), [block; 3].join("\n"));
        }
        let comment = "# -----BEGIN A-----\r\n";
        assert_eq!(mend_pem(comment), comment);
    }

    #[test]
    fn every_common_encoding_is_read() {
        for (bytes, expected) in [
            (&b"plain\r\n"[..], "plain\r\n"),
            (b"\xef\xbb\xbfmark", "mark"),
            (b"\xef\xbb\xbf\xef\xbb\xbfmarks", "marks"),
            (b"\xff\xfeh\0i\0", "hi"),
            (b"\xfe\xff\0h\0i", "hi"),
            (
                b"# r\xe9seau\nnameserver 10.0.0.1",
                "# r\u{fffd}seau\nnameserver 10.0.0.1",
            ),
            (b"", ""),
        ] {
            assert_eq!(decode(bytes).unwrap(), expected);
        }
    }

    #[test]
    fn a_nul_is_refused_with_its_line() {
        for (bytes, line) in [
            (&b"a\r\nb\0"[..], 2),
            (b"h\0i\0", 1),
            (b"\0h\0i", 1),
            (b"\xff\xfe\0\0h\0\0\0", 1),
        ] {
            assert_eq!(
                decode(bytes),
                Err(NotText {
                    found: "a NUL",
                    line
                })
            );
        }
    }
}
