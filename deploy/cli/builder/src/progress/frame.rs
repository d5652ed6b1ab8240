//! [`Frame`], which changes lines at the end of a terminal's text in place.

use super::colors::Colors;
use super::escape::width;
use super::tty::{Line, Size};

/// The lines that the terminal shows now.
#[derive(Debug, Default)]
pub(super) struct Frame {
    lines: Vec<Line>,
    columns: usize,
}

impl Frame {
    /// Returns what to write so that the terminal shows `lines` in place of the last ones. Writes only lines that
    /// have changed, and clears none before, so that nothing flickers.
    pub(super) fn replace(&mut self, lines: Vec<Line>, size: Size, colors: &Colors) -> String {
        if lines == self.lines && size.columns == self.columns {
            return String::new();
        }
        let has_resized = size.columns != self.columns && !self.lines.is_empty();
        let mut text = self.go_to_start(size);
        if has_resized {
            text.push_str("\x1b[J");
            self.lines.clear();
        }
        for (index, line) in lines.iter().enumerate() {
            if self.lines.get(index) != Some(line) {
                text.push_str(&colors.paint(line.style, &line.text));
                text.push_str("\x1b[K");
            }
            text.push_str("\r\n");
        }
        if lines.len() < self.lines.len() {
            text.push_str("\x1b[J");
        }
        self.lines = lines;
        self.columns = size.columns;
        text
    }

    /// Returns what to write so that the lines disappear.
    pub(super) fn clear(&mut self, size: Size) -> String {
        let text = self.go_to_start(size);
        self.lines.clear();
        if text.is_empty() {
            text
        } else {
            text + "\x1b[J"
        }
    }

    /// Returns the movement of the cursor to the first line. After a change of the terminal's width, long lines take
    /// several rows.
    fn go_to_start(&self, size: Size) -> String {
        let rows_of = |line: &Line| width(&line.text).div_ceil(size.columns.max(1)).max(1);
        let rows: usize = self.lines.iter().map(rows_of).sum();
        match rows.min(size.rows.saturating_sub(1)) {
            0 => String::new(),
            rows => format!("\x1b[{rows}A\r"),
        }
    }
}
