//! Reads text files that people and other programs have written.

use std::io;
use std::path::Path;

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
