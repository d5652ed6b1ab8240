//! The last lines of a whole service.

use std::collections::VecDeque;

use shoal_proto::wire::LogChunk;

/// Maximum size of the lines that are kept.
const MAX_BYTES: usize = 64 << 20;

/// Keeps the last lines until all existing lines have been read.
#[derive(Debug)]
pub(super) struct Tail {
    most_lines: usize,
    most_bytes: usize,
    lines: VecDeque<LogChunk>,
    bytes: usize,
    /// Whether lines are missing because they exceed `most_bytes`.
    is_cut: bool,
}

impl Tail {
    pub(super) fn new(most_lines: usize) -> Self {
        Self {
            most_lines,
            most_bytes: MAX_BYTES,
            lines: VecDeque::new(),
            bytes: 0,
            is_cut: false,
        }
    }

    pub(super) fn push(&mut self, line: LogChunk) {
        self.bytes += size(&line);
        self.lines.push_back(line);
        while self.lines.len() > self.most_lines || self.bytes > self.most_bytes {
            self.is_cut = self.lines.len() <= self.most_lines;
            let Some(oldest) = self.lines.pop_front() else {
                return;
            };
            self.bytes -= size(&oldest);
        }
    }

    /// Returns the kept lines. If lines are missing, the first line says so.
    pub(super) fn into_lines(mut self) -> VecDeque<LogChunk> {
        if let Some(oldest) = self.lines.front().filter(|_| self.is_cut) {
            let text = format!(
                "(only the last {} lines are shown, because more exceed {} MiB: use --since, or no --tail)\n",
                self.lines.len(),
                self.most_bytes >> 20
            );
            let note = LogChunk {
                stream: 2,
                line: text.into(),
                ..oldest.clone()
            };
            self.lines.push_front(note);
        }
        self.lines
    }
}

fn size(line: &LogChunk) -> usize {
    size_of::<LogChunk>() + line.line.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(tail: &mut Tail, count: usize) {
        for number in 0..count {
            tail.push(LogChunk {
                line: format!("{number}\n").into(),
                ..LogChunk::default()
            });
        }
    }

    fn texts(tail: Tail) -> Vec<String> {
        let text = |line: LogChunk| String::from_utf8_lossy(&line.line).into_owned();
        tail.into_lines().into_iter().map(text).collect()
    }

    #[test]
    fn the_last_lines_stay() {
        let mut tail = Tail::new(3);
        filled(&mut tail, 2);
        assert_eq!(tail.lines.len(), 2);
        filled(&mut tail, 10);
        assert_eq!(texts(tail), ["7\n", "8\n", "9\n"]);
        let mut none = Tail::new(0);
        filled(&mut none, 10);
        assert!(texts(none).is_empty());
    }

    #[test]
    fn lines_that_exceed_the_memory_are_reported() {
        let mut tail = Tail::new(1000);
        tail.most_bytes = 10 * (size_of::<LogChunk>() + 2);
        filled(&mut tail, 10);
        assert!(!tail.is_cut);
        filled(&mut tail, 10);
        let texts = texts(tail);
        assert_eq!(texts.len(), 11);
        assert!(texts[0].starts_with("(only the last 10 lines"), "{texts:?}");
        assert_eq!(texts[10], "9\n");
    }
}
