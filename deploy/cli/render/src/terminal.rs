//! The terminal of this process: raw mode, size, and the keys that detach from a container.

use anyhow::Context as _;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::sync::mpsc;

/// Keeps the terminal of standard input in raw mode until the value is dropped.
pub struct RawMode {
    before: Termios,
}

impl RawMode {
    /// Enters raw mode. Returns `None` if standard input is not a terminal.
    pub fn enter() -> anyhow::Result<Option<Self>> {
        let stdin = std::io::stdin();
        let Ok(before) = tcgetattr(&stdin) else {
            return Ok(None);
        };
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(&stdin, OptionalActions::Now, &raw)
            .context("cannot put the terminal into raw mode")?;
        Ok(Some(Self { before }))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Ignore errors, because restoring fails only if the terminal was closed, and a closed
        // terminal needs no restoring.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.before);
    }
}

pub fn stdin_is_terminal() -> bool {
    rustix::termios::isatty(std::io::stdin())
}

pub fn stdout_is_terminal() -> bool {
    rustix::termios::isatty(std::io::stdout())
}

pub fn stderr_is_terminal() -> bool {
    rustix::termios::isatty(std::io::stderr())
}

/// Returns the numbers of rows and columns of the terminal to which standard output is connected.
/// If standard output is not a terminal, uses the terminal of standard input.
pub fn size() -> Option<(u16, u16)> {
    let size = tcgetwinsize(std::io::stdout())
        .or_else(|_| tcgetwinsize(std::io::stdin()))
        .ok()?;
    (size.ws_row > 0).then_some((size.ws_row, size.ws_col))
}

/// Reads standard input on a separate thread, because a read from a terminal cannot be cancelled.
/// The thread ends at the end of the input or with the process. At most 16 chunks of 128 KiB wait in
/// the channel.
pub fn stdin_chunks() -> mpsc::Receiver<bytes::Bytes> {
    let (sender, receiver) = mpsc::channel(16);
    std::thread::spawn(move || {
        use std::io::Read as _;
        let mut stdin = std::io::stdin().lock();
        let mut buffer = vec![0; 128 * 1024];
        loop {
            match stdin.read(&mut buffer) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return,
                Ok(length) => {
                    let chunk =
                        bytes::Bytes::copy_from_slice(buffer.get(..length).unwrap_or_default());
                    if sender.blocking_send(chunk).is_err() {
                        return;
                    }
                }
            }
        }
    });
    receiver
}

/// Docker's default keys for detaching: ctrl-p, ctrl-q.
const DEFAULT_DETACH_KEYS: &[u8] = &[16, 17];

/// Parses a key sequence such as `ctrl-p,ctrl-q` or `a,b` into the bytes that a terminal sends.
pub fn detach_keys(text: Option<&str>) -> Result<Vec<u8>, String> {
    let Some(text) = text.filter(|text| !text.is_empty()) else {
        return Ok(DEFAULT_DETACH_KEYS.to_vec());
    };

    let key = |name: &str| {
        let invalid = || {
            format!(
                "invalid detach keys ({text}): unknown key '{name}' (expected a letter, or ctrl- \
                 followed by one of a-z @ [ \\ ] ^ _)"
            )
        };
        if let [key] = name.as_bytes() {
            return Ok(*key);
        }
        match name
            .to_ascii_lowercase()
            .strip_prefix("ctrl-")
            .map(str::as_bytes)
        {
            Some([key @ b'a'..=b'z']) => Ok(key - b'a' + 1),
            Some(b"@") => Ok(0),
            Some([key @ b'['..=b'_']) => Ok(key - b'[' + 27),
            _ => Err(invalid()),
        }
    };

    text.split(',').map(key).collect()
}

/// Searches the typed bytes for the detach keys. Bytes that may begin the key sequence are held
/// back until the next byte shows whether the sequence continues.
#[derive(Debug)]
pub struct DetachFilter {
    keys: Vec<u8>,
    matched: usize,
}

impl DetachFilter {
    pub fn new(keys: Vec<u8>) -> Self {
        Self { keys, matched: 0 }
    }

    /// Takes typed bytes. Returns the bytes to send to the container, and whether the detach keys
    /// were completed.
    pub fn push(&mut self, typed: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(typed.len());
        for byte in typed {
            if self.keys.get(self.matched) == Some(byte) {
                self.matched += 1;
                if self.matched == self.keys.len() {
                    return (passed, true);
                }
                continue;
            }
            passed.extend_from_slice(self.keys.get(..self.matched).unwrap_or_default());
            self.matched = 0;
            if self.keys.first() == Some(byte) {
                self.matched = 1;
            } else {
                passed.push(*byte);
            }
        }

        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys() {
        assert_eq!(detach_keys(None), Ok(vec![16, 17]));
        assert_eq!(
            detach_keys(Some("ctrl-a,x,ctrl-@,ctrl-]")),
            Ok(vec![1, b'x', 0, 29])
        );
        assert!(detach_keys(Some("ctrl-1")).is_err());
    }

    #[test]
    fn detaching() {
        let mut filter = DetachFilter::new(vec![16, 17]);
        assert_eq!(filter.push(b"ab\x10"), (b"ab".to_vec(), false));
        assert_eq!(filter.push(b"c"), (b"\x10c".to_vec(), false));
        assert_eq!(filter.push(b"\x10\x10"), (b"\x10".to_vec(), false));
        assert_eq!(filter.push(b"\x11rest"), (Vec::new(), true));
    }
}
