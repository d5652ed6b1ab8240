//! Prints the output of several containers by whole lines, each behind the name of its container.

use std::cell::RefCell;
use std::io::Write as _;

use anyhow::bail;
use clap::Args;
use jiff::Timestamp;
use shoal_cli_client::stream::{Channel, Demultiplexer, Source};
use shoal_render::human::printable;
use shoal_render::{output, terminal};

/// ANSI colours of the names. Red is left to errors.
const COLORS: [u8; 10] = [36, 33, 32, 35, 34, 96, 93, 92, 95, 94];

/// Output without line ends must not fill the memory, so a line is broken at about this length.
const MAX_LINE_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Style {
    /// Print the names of containers without colours
    #[arg(long)]
    no_color: bool,
    /// Do not print the name of the container before each line
    #[arg(long)]
    no_log_prefix: bool,
}

#[derive(Debug)]
pub(crate) struct Printer {
    has_color: bool,
    has_prefix: bool,
    has_timestamps: bool,
    /// The position of a name selects its colour.
    names: RefCell<Vec<String>>,
}

impl Printer {
    pub(crate) fn new(style: Style, has_timestamps: bool) -> Self {
        let allows_color = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Self {
            has_color: !style.no_color && allows_color && terminal::stdout_is_terminal(),
            has_prefix: !style.no_log_prefix,
            has_timestamps,
            names: RefCell::default(),
        }
    }

    /// Makes room for a name, so that the lines before its first one are aligned with it.
    pub(crate) fn reserve(&self, name: &str) {
        let mut names = self.names.borrow_mut();
        if !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
    }

    /// Prints a line about a container, such as `web-1 exited with code 0`.
    pub(crate) fn line(&self, name: &str, text: &str) -> anyhow::Result<()> {
        output::exact_line(self.paint(name, printable(&format!("{name} {text}"))))
    }

    /// Prints a stream without timestamps until it ends. Its lines get the time of their arrival.
    pub(crate) async fn copy(&self, name: &str, source: Source, tty: bool) -> anyhow::Result<()> {
        self.copy_lines(name, source, &mut Lines::new(tty, false))
            .await
    }

    pub(super) async fn copy_lines(
        &self,
        name: &str,
        mut source: Source,
        lines: &mut Lines,
    ) -> anyhow::Result<()> {
        self.reserve(name);
        while let Some(chunk) = source.chunk().await? {
            self.print(name, lines.push(&chunk)?)?;
        }
        self.print(name, lines.finish())
    }

    fn print(&self, name: &str, lines: Vec<Line>) -> anyhow::Result<()> {
        let width = self.names.borrow().iter().map(String::len).max();
        let prefix = match width.filter(|_| self.has_prefix) {
            Some(width) => self.paint(name, format!("{:<width$}  | ", printable(name))),
            None => String::new(),
        };

        let mut text = Vec::new();
        for line in lines {
            text.extend_from_slice(prefix.as_bytes());
            if self.has_timestamps {
                write!(text, "{:.9} ", line.time.unwrap_or_else(Timestamp::now))?;
            }
            text.extend_from_slice(line.text.strip_suffix(b"\n").unwrap_or(&line.text));
            text.push(b'\n');
        }
        Ok(std::io::stdout().lock().write_all(&text)?)
    }

    fn paint(&self, name: &str, text: String) -> String {
        let position = self.names.borrow().iter().position(|known| known == name);
        match position.filter(|_| self.has_color) {
            Some(position) => format!("\x1b[{}m{text}\x1b[0m", COLORS[position % COLORS.len()]),
            None => text,
        }
    }
}

#[derive(Debug, Default)]
struct Line {
    /// `None` if the stream has no timestamps.
    time: Option<Timestamp>,
    /// May have any encoding.
    text: Vec<u8>,
}

/// Splits the stream of one container into lines.
#[derive(Debug, Default)]
pub(super) struct Lines {
    /// `None` for a container with a terminal, whose stream has no frames.
    frames: Option<Demultiplexer>,
    /// Whether each frame, or each line of a terminal, begins with a timestamp.
    is_stamped: bool,
    /// The incomplete lines of standard output and standard error.
    open: [Line; 2],
    /// The latest timestamp so far.
    pub(super) latest: Option<Timestamp>,
}

impl Lines {
    pub(super) fn new(tty: bool, is_stamped: bool) -> Self {
        Self {
            frames: (!tty).then(Demultiplexer::default),
            is_stamped,
            ..Self::default()
        }
    }

    /// Adds received bytes, and returns the lines that they complete.
    fn push(&mut self, chunk: &[u8]) -> anyhow::Result<Vec<Line>> {
        let mut lines = Vec::new();
        match &mut self.frames {
            Some(frames) => frames.push(chunk),
            None => self.add(0, None, chunk, &mut lines),
        }
        while let Some(frames) = &mut self.frames
            && let Some((channel, data)) = frames.next_frame()?
        {
            if channel == Channel::SystemError {
                bail!(
                    "error from daemon in stream: {}",
                    String::from_utf8_lossy(&data)
                );
            }
            let (time, text) = self.split_time(&data);
            self.add(
                usize::from(channel == Channel::Stderr),
                time,
                text,
                &mut lines,
            );
        }
        Ok(lines)
    }

    /// Returns the last lines, which have no line end.
    fn finish(&mut self) -> Vec<Line> {
        let lines = [self.close(0), self.close(1)];
        lines
            .into_iter()
            .filter(|line| !line.text.is_empty())
            .collect()
    }

    fn add(&mut self, channel: usize, time: Option<Timestamp>, text: &[u8], lines: &mut Vec<Line>) {
        for part in text.split_inclusive(|byte| *byte == b'\n') {
            let line = &mut self.open[channel];
            line.time = line.time.or(time);
            line.text.extend_from_slice(part);
            if part.ends_with(b"\n") || line.text.len() >= MAX_LINE_BYTES {
                lines.push(self.close(channel));
            }
        }
    }

    fn close(&mut self, channel: usize) -> Line {
        let line = std::mem::take(&mut self.open[channel]);
        if self.frames.is_some() {
            return line;
        }
        let (time, text) = self.split_time(&line.text);
        Line {
            time,
            text: text.to_vec(),
        }
    }

    fn split_time<'a>(&mut self, message: &'a [u8]) -> (Option<Timestamp>, &'a [u8]) {
        if self.is_stamped
            && let Some(space) = message.iter().position(|byte| *byte == b' ')
            && let Ok(time) = String::from_utf8_lossy(&message[..space]).parse::<Timestamp>()
        {
            self.latest = self.latest.max(Some(time));
            return (Some(time), &message[space + 1..]);
        }
        (None, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(channel: u8, second: u8, text: &str) -> Vec<u8> {
        let text = format!("1970-01-01T00:00:0{second}Z {text}");
        let length = u8::try_from(text.len()).unwrap();
        [&[channel, 0, 0, 0, 0, 0, 0, length], text.as_bytes()].concat()
    }

    fn split(lines: &mut Lines, stream: &[u8], chunk_bytes: usize) -> Vec<String> {
        let mut all = Vec::new();
        for chunk in stream.chunks(chunk_bytes) {
            all.extend(lines.push(chunk).unwrap());
        }
        all.extend(lines.finish());
        Vec::from_iter(
            all.into_iter()
                .map(|line| String::from_utf8(line.text).unwrap()),
        )
    }

    #[test]
    fn lines_stay_whole_however_they_arrive() {
        let framed = [frame(1, 1, "a"), frame(2, 3, "e\n"), frame(1, 2, "b")].concat();
        let raw = b"1970-01-01T00:00:01Z e\n1970-01-01T00:00:03Z ab".to_vec();
        for (tty, stream) in [(false, framed), (true, raw)] {
            for chunk_bytes in 1..=stream.len() {
                let mut lines = Lines::new(tty, true);
                assert_eq!(split(&mut lines, &stream, chunk_bytes), ["e\n", "ab"]);
                assert_eq!(lines.latest.unwrap().as_second(), 3);
            }
        }
    }

    #[test]
    fn a_time_that_the_program_prints_stays() {
        let lines = split(&mut Lines::new(false, false), &frame(1, 1, "a\n"), 99);
        assert_eq!(lines, ["1970-01-01T00:00:01Z a\n"]);
    }

    #[test]
    fn an_endless_line_is_broken() {
        let stream = vec![b'x'; MAX_LINE_BYTES + 1];
        assert_eq!(split(&mut Lines::new(true, false), &stream, 4096).len(), 2);
    }
}
