//! Makes output of steps safe for a terminal. Without this, it could move the cursor out of its place, or change
//! the title and settings of the terminal.

use unicode_width::UnicodeWidthChar;

const ESCAPE: char = '\x1b';
const TAB: usize = 8;

/// A part of a text from a program.
#[derive(Debug, PartialEq, Eq)]
enum Part<'a> {
    Letter(char),
    /// A sequence that sets colours.
    Color(&'a str),
    Control(char),
}

/// Splits a text into its parts. Leaves out all escape sequences other than those for colours.
fn parts(text: &str) -> impl Iterator<Item = Part<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        loop {
            let first = rest.chars().next()?;
            if first == ESCAPE {
                let length = sequence(rest);
                let (sequence, after) = rest.split_at(length);
                rest = after;
                if sequence.starts_with("\x1b[") && sequence.ends_with('m') {
                    return Some(Part::Color(sequence));
                }
                continue;
            }
            rest = &rest[first.len_utf8()..];
            if changes_direction(first) {
                continue;
            }
            return Some(if first.is_control() {
                Part::Control(first)
            } else {
                Part::Letter(first)
            });
        }
    })
}

/// Returns the length of the escape sequence at the beginning of `text`. It is that of the escape character alone
/// if the sequence has no end, so that no output is lost.
fn sequence(text: &str) -> usize {
    let mut letters = text.char_indices().skip(1);
    let end = match letters.next() {
        Some((_, '[')) => letters.find(|(_, letter)| !(' '..='?').contains(letter)),
        // Texts such as the title of the window.
        Some((_, ']' | 'P' | 'X' | '^' | '_')) => {
            let rest = &text[2..];
            let bell = rest.find('\x07').map(|end| end + 1);
            let terminator = rest.find("\x1b\\").map(|end| end + 2);
            let end = [bell, terminator].into_iter().flatten().min();
            return end.map_or(1, |end| end + 2);
        }
        Some((_, ' '..='/')) => letters.find(|(_, letter)| !(' '..='/').contains(letter)),
        other => other,
    };
    match end {
        Some((start, '\x20'..='\x7e')) => start + 1,
        _ => 1,
    }
}

/// Returns whether the character reorders the text around it.
fn changes_direction(letter: char) -> bool {
    matches!(letter, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns a line as a terminal would show it in one row: without colours, and of a progress bar only the last
/// state.
pub(super) fn one_row(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let mut states = line.trim_end_matches(['\r', '\n']).rsplit('\r');
    let mut row = String::new();
    let mut column = 0;
    for part in parts(states.next().unwrap_or_default()) {
        match part {
            Part::Letter(letter) => {
                row.push(letter);
                column += letter.width().unwrap_or(0);
            }
            Part::Control('\t') => {
                let spaces = TAB - column % TAB;
                row.extend(std::iter::repeat_n(' ', spaces));
                column += spaces;
            }
            Part::Control('\x08') => {
                column -= row.pop().and_then(UnicodeWidthChar::width).unwrap_or(0);
            }
            Part::Control('\n') => {
                row.push(' ');
                column += 1;
            }
            Part::Control(_) | Part::Color(_) => {}
        }
    }
    row
}

/// Returns a text of several lines for printing, with its colours if `has_colors`.
pub(crate) fn whole_lines(text: &[u8], has_colors: bool) -> String {
    let lines = text.split(|byte| *byte == b'\n');
    let lines: Vec<_> = lines.map(|line| whole_line(line, has_colors)).collect();
    lines.join("\n")
}

/// Returns the whole line for printing, with its colours if `has_colors`.
pub(super) fn whole_line(line: &[u8], has_colors: bool) -> String {
    let line = String::from_utf8_lossy(line);
    let mut text = String::with_capacity(line.len());
    let mut is_colored = false;
    for part in parts(&line) {
        match part {
            Part::Letter(letter) | Part::Control(letter @ ('\t' | '\r' | '\x08')) => {
                text.push(letter);
            }
            Part::Color(sequence) if has_colors => {
                is_colored = true;
                text.push_str(sequence);
            }
            Part::Control(_) | Part::Color(_) => {}
        }
    }
    if is_colored {
        text.push_str("\x1b[0m");
    }
    text
}

/// Returns the number of columns that a text without control characters takes.
pub(super) fn width(text: &str) -> usize {
    text.chars().filter_map(UnicodeWidthChar::width).sum()
}

/// Returns the beginning of the text that fits into `columns`.
pub(super) fn clip(text: &str, columns: usize) -> &str {
    let mut used = 0;
    for (start, letter) in text.char_indices() {
        used += letter.width().unwrap_or(0);
        if used > columns {
            return &text[..start];
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_row_shows_the_last_state() {
        let rows = [
            ("plain\n", "plain"),
            ("10%\r50%\r100%\r\n", "100%"),
            (
                "\x1b[32mgreen\x1b[0m \x1b[2Jx\x1b]0;title\x07y\x1b]8;;a\x1b\\z",
                "green xyz",
            ),
            ("a\tb\x07\x08c", "a       c"),
            ("\x1b(Ba\x1b7b\x1b", "ab"),
            ("unfinished \x1b]0;title", "unfinished ]0;title"),
            ("\u{202e}abc", "abc"),
        ];
        for (line, row) in rows {
            assert_eq!(one_row(line.as_bytes()), row, "{line:?}");
        }
        assert_eq!(one_row(b"\xff"), "\u{fffd}");
    }

    #[test]
    fn whole_lines_keep_colors_but_do_not_move_the_cursor() {
        let line = b"\x1b[31mred\x1b[5A\x1b[Hx\ty\r\n";
        assert_eq!(whole_line(line, true), "\x1b[31mredx\ty\r\x1b[0m");
        assert_eq!(whole_line(line, false), "redx\ty\r");
        assert_eq!(whole_lines(b"a\x1b[2J\n\nb\n", false), "a\n\nb\n");
    }

    #[test]
    fn wide_letters_are_not_cut_in_half() {
        assert_eq!(width("日本"), 4);
        assert_eq!(clip("日本", 3), "日");
        assert_eq!(clip("e\u{301}a", 1), "e\u{301}");
    }

    proptest! {
        #[test]
        fn no_control_character_remains(line in prop::collection::vec(any::<u8>(), 0..64)) {
            prop_assert!(!one_row(&line).contains(char::is_control));
        }
    }
}
