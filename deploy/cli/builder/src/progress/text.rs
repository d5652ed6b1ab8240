//! Texts of the display: sizes, times, and output of steps.

use std::collections::VecDeque;

/// Longest line that [`Recent`] keeps. Progress bars can print for hours without a line end.
const LINE_LIMIT: usize = 16 << 10;

const UNITS: [&str; 6] = ["B", "kB", "MB", "GB", "TB", "PB"];

/// Formats a number of bytes, such as `246B` or `1.98MB`.
pub(super) fn size(bytes: i64) -> String {
    let mut unit = 0;
    #[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
    let mut value = bytes.max(0) as f64;
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let decimals = if unit == 0 { 0 } else { 2 };
    format!("{value:.decimals$}{}", UNITS[unit])
}

/// Writes the seconds since the start of a step in front of each line of its output.
#[derive(Debug, Default)]
pub(super) struct Stamps {
    is_inside_line: bool,
}

impl Stamps {
    pub(super) fn add(&mut self, seconds: f64, output: &[u8]) -> Vec<u8> {
        let decimals = match seconds {
            ..10.0 => 3,
            ..100.0 => 2,
            _ => 1,
        };
        let stamp = format!("{seconds:.decimals$} ");
        let mut text = Vec::with_capacity(output.len() + stamp.len());
        for line in output.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_inside_line {
                text.extend(stamp.as_bytes());
            }
            text.extend(line);
            self.is_inside_line = !line.ends_with(b"\n");
        }
        text
    }
}

/// The last lines of an output.
#[derive(Debug)]
pub(super) struct Recent {
    lines: VecDeque<Vec<u8>>,
    limit: usize,
    /// Number of lines that were dropped.
    pub(super) dropped: usize,
}

impl Recent {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            lines: VecDeque::new(),
            limit,
            dropped: 0,
        }
    }

    pub(super) fn push(&mut self, output: &[u8]) {
        for part in output.split_inclusive(|byte| *byte == b'\n') {
            match self.lines.back_mut() {
                Some(last) if !last.ends_with(b"\n") => {
                    last.extend(part);
                    let excess = last.len().saturating_sub(LINE_LIMIT);
                    last.drain(..excess);
                }
                _ => self.lines.push_back(part.to_vec()),
            }
            if self.lines.len() > self.limit {
                self.lines.pop_front();
                self.dropped += 1;
            }
        }
    }

    /// Returns the lines without their ends.
    pub(super) fn lines(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.lines
            .iter()
            .map(|line| line.strip_suffix(b"\n").unwrap_or(line))
    }
}
