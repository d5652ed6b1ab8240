//! The text that a login prints before its command answers: the greeting of a shell, or the advice of a refused login.

/// Bytes of a greeting that are kept for an error.
const LIMIT: usize = 4096;

/// The beginning of a daemon's answer. `0` stands for any digit.
const STATUS_LINE: &[u8] = b"HTTP/1.0 000";

#[derive(Debug, Default)]
pub(super) struct Greeting(Vec<u8>);

impl Greeting {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.0.drain(..self.0.len().saturating_sub(LIMIT));
        self.0.extend_from_slice(bytes);
    }

    /// Returns the bytes from the first line of an answer of HTTP; `None` until that has arrived. The far program may be
    /// `docker`, so it cannot be asked for a mark.
    pub(super) fn take_answer(&mut self) -> Option<Vec<u8>> {
        let fits = |(byte, wanted): (&u8, &u8)| match wanted {
            b'0' => byte.is_ascii_digit(),
            _ => byte == wanted,
        };
        let mut windows = self.0.windows(STATUS_LINE.len());
        let start = windows.position(|window| window.iter().zip(STATUS_LINE).all(fits))?;
        Some(self.0.split_off(start))
    }

    /// Returns the text, followed by the messages of `ssh`, without control characters.
    pub(super) fn with_messages(&self, messages: &str) -> String {
        let greeting = String::from_utf8_lossy(&self.0);
        let text = format!("{}\n{}", greeting.trim(), messages.trim());
        text.trim()
            .replace(|letter: char| letter.is_control() && letter != '\n', "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_is_found_wherever_the_reads_end() {
        let noise = "Welcome to our HTTP/1.1 server\n".repeat(300);
        let answer = "HTTP/1.1 200 OK\r\n\r\nHTTP/1.1 404";
        for greeting in ["", "no line end", &noise] {
            for size in [1, 7, 100_000] {
                let all = format!("{greeting}{answer}");
                let mut reads = all.as_bytes().chunks(size);
                let mut seen = Greeting::default();
                let mut found = reads
                    .by_ref()
                    .find_map(|read| {
                        seen.push(read);
                        seen.take_answer()
                    })
                    .unwrap();
                found.extend(reads.flatten());
                assert_eq!(found, answer.as_bytes());
            }
        }
    }
}
