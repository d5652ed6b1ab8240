//! Splits a stream of output into log messages at newlines, and splits lines longer than 16 KiB, as
//! dockerd does.

/// Maximum length of a log message. Longer lines are split.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    /// Text of the message, without a newline.
    pub bytes: &'a [u8],
    /// Whether the line ends with this message. If not, the log file stores the message without a
    /// newline.
    pub ends_line: bool,
    /// Whether the line began in an earlier message. The parts of a long line have the same time.
    pub continues: bool,
}

/// Splits one output stream into messages. Buffers the last line if it is unfinished. Uses no
/// memory while there is no unfinished line.
#[derive(Debug, Default)]
pub struct LineCutter {
    held: Vec<u8>,
    continues: bool,
}

impl LineCutter {
    /// Adds a piece of the stream, and passes each completed message to `emit`.
    pub fn push(&mut self, mut piece: &[u8], mut emit: impl FnMut(Message<'_>)) {
        while !piece.is_empty() {
            let room = MAX_MESSAGE_BYTES - self.held.len();
            let window = &piece[..piece.len().min(room)];
            match memchr::memchr(b'\n', window) {
                Some(end) => {
                    self.emit(&window[..end], true, &mut emit);
                    piece = &piece[end + 1..];
                }
                None if window.len() == room => {
                    self.emit(window, false, &mut emit);
                    piece = &piece[room..];
                }
                None => {
                    self.held.extend_from_slice(window);
                    return;
                }
            }
        }
    }

    /// Returns whether the last line is unfinished, was not passed on, and does not end within a character.
    pub fn holds_text(&self) -> bool {
        let last = self.held.utf8_chunks().last();
        last.is_some_and(|chunk| chunk.invalid().is_empty())
    }

    /// Returns whether a part of the last line was already passed on.
    pub fn continues(&self) -> bool {
        self.continues
    }

    /// Passes the unfinished line to `emit`. The rest of the line can still follow.
    pub fn finish(&mut self, mut emit: impl FnMut(Message<'_>)) {
        if !self.held.is_empty() {
            self.emit(&[], false, &mut emit);
        }
    }

    fn emit(&mut self, rest: &[u8], ends_line: bool, emit: &mut impl FnMut(Message<'_>)) {
        let continues = self.continues;
        self.continues = !ends_line;
        if self.held.is_empty() {
            emit(Message {
                bytes: rest,
                ends_line,
                continues,
            });
        } else {
            let mut held = std::mem::take(&mut self.held);
            held.extend_from_slice(rest);
            emit(Message {
                bytes: &held,
                ends_line,
                continues,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(pieces: &[&[u8]]) -> Vec<(Vec<u8>, bool, bool)> {
        let mut cutter = LineCutter::default();
        let mut messages = Vec::new();
        for piece in pieces {
            cutter.push(piece, |one| {
                messages.push((one.bytes.to_vec(), one.ends_line, one.continues))
            });
        }
        cutter.finish(|one| messages.push((one.bytes.to_vec(), one.ends_line, one.continues)));
        messages
    }

    #[test]
    fn lines_are_found_wherever_the_pieces_end() {
        let expected = vec![
            (b"one".to_vec(), true, false),
            (b"".to_vec(), true, false),
            (b"tw".to_vec(), false, false),
        ];
        assert_eq!(cut(&[b"one\n\ntw"]), expected);
        assert_eq!(cut(&[b"o", b"ne", b"\n", b"\nt", b"w"]), expected);
        assert_eq!(cut(&[]), []);
    }

    #[test]
    fn long_lines_are_cut_at_16_kib() {
        let long = vec![b'x'; 2 * MAX_MESSAGE_BYTES + 3];
        let mut line = long.clone();
        line.extend(b"\nnext\n");
        let parts: Vec<_> = cut(&[&line])
            .into_iter()
            .map(|(bytes, ends, on)| (bytes.len(), ends, on))
            .collect();
        assert_eq!(
            parts,
            [
                (MAX_MESSAGE_BYTES, false, false),
                (MAX_MESSAGE_BYTES, false, true),
                (3, true, true),
                (4, true, false)
            ]
        );
        let full = vec![b'x'; MAX_MESSAGE_BYTES];
        let mut exact = full;
        exact.push(b'\n');
        let parts: Vec<_> = cut(&[&exact])
            .into_iter()
            .map(|(bytes, ends, on)| (bytes.len(), ends, on))
            .collect();
        assert_eq!(parts, [(MAX_MESSAGE_BYTES, false, false), (0, true, true)]);
    }
}
