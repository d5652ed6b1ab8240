//! Carries bytes that are not UTF-8, such as the letters of Latin-1, through a template.
//!
//! Templates work on text. Each such byte is therefore replaced by a character for private use, and restored
//! in the result.

use std::cell::Cell;
use std::ops::RangeInclusive;

/// The character for a byte is this number plus the byte.
const BASE: u32 = 0x10_ff00;
/// The characters for all bytes that can be invalid in UTF-8.
const STAND_INS: RangeInclusive<char> = '\u{10ff80}'..='\u{10ffff}';

/// Converts the files that belong to one template.
#[derive(Debug, Default)]
pub(super) struct Carrier {
    has_replaced: Cell<bool>,
}

impl Carrier {
    pub(super) fn text(&self, bytes: &[u8]) -> String {
        let stand_in = |byte: u8| {
            self.has_replaced.set(true);
            char::from_u32(BASE + u32::from(byte))
        };
        let mut text = String::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            for letter in chunk.valid().chars() {
                if STAND_INS.contains(&letter) {
                    // A file that has such a character gets it back from its four bytes.
                    text.extend(letter.to_string().bytes().filter_map(stand_in));
                } else {
                    text.push(letter);
                }
            }
            text.extend(chunk.invalid().iter().copied().filter_map(stand_in));
        }
        text
    }

    pub(super) fn bytes(&self, text: String) -> Vec<u8> {
        if !self.has_replaced.get() {
            return text.into_bytes();
        }

        let mut bytes = Vec::with_capacity(text.len());
        for letter in text.chars() {
            if STAND_INS.contains(&letter) {
                bytes.push(u32::from(letter).to_le_bytes()[0]);
            } else {
                bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes());
            }
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_come_back() {
        let all: Vec<u8> = (0..=255).collect();
        let private = "\u{10ff7f}\u{10ff80}\u{10ffff}".as_bytes();
        let mixed = [b"\xfc", private, b"\xf4\x8f"].concat();
        for bytes in [&all, "Grüße".as_bytes(), private, &mixed, b""] {
            let carrier = Carrier::default();
            assert_eq!(carrier.bytes(carrier.text(bytes)), bytes);
        }
    }
}
