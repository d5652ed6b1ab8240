//! Reads text files that people and other programs have written.

use std::io;
use std::path::Path;

const PEM_BEGIN: &str = "-----BEGIN ";

/// Reads a text file, see [`decode`].
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?))
}

/// Decodes the content of a text file. Removes a byte order mark, which also selects UTF-16, as some
/// editors for Windows write it. Other bytes that are not UTF-8 are replaced, so that one of them, for
/// example in a comment, does not spoil the rest.
pub fn decode(bytes: &[u8]) -> String {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8_lossy(rest).into_owned(),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        bytes => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// Returns the passphrase in a file: its first line, whichever editor has saved it.
///
/// # Errors
/// Returns the reason if the line is empty or is no text. Replaced bytes would make a weak passphrase.
pub fn passphrase(file: &[u8]) -> Result<String, &'static str> {
    match decode(file).lines().next() {
        None | Some("") => Err("its first line is empty"),
        Some(line) if line.contains(char::REPLACEMENT_CHARACTER) => {
            Err("its first line is neither UTF-8 nor UTF-16")
        }
        Some(line) => Ok(line.to_owned()),
    }
}

/// Returns whether a file has text after the line that [`passphrase`] takes.
pub fn has_further_lines(file: &[u8]) -> bool {
    let text = decode(file);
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

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let (pairs, _) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_does_not_depend_on_the_editor() {
        for file in [
            &b"a "[..],
            b"a \r\n\xe9",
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
            (b"\xff\xfeh\0i\0", "hi"),
            (b"\xfe\xff\0h\0i", "hi"),
            (
                b"# r\xe9seau\nnameserver 10.0.0.1",
                "# r\u{fffd}seau\nnameserver 10.0.0.1",
            ),
            (b"", ""),
        ] {
            assert_eq!(decode(bytes), expected);
        }
    }
}
