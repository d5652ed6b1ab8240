//! Shows the steps of a build while they run: as lines (`plain`), as a display that changes in place (`tty`), or
//! as JSON (`rawjson`). Everything goes to standard error.

use std::fmt::{self, Debug};
use std::io::Write;
use std::pin::pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use shoal_buildkit::control::StatusResponse;
use shoal_kit::clock::{Clock, SystemClock};
use tokio::time::MissedTickBehavior;

mod colors;
pub(crate) mod escape;
mod frame;
mod json;
mod plain;
pub mod source;
#[cfg(test)]
mod tests;
mod text;
mod trace;
mod tty;

use colors::{Colors, Style};
use frame::Frame;
use plain::Plain;
use trace::Trace;
use tty::{Size, Tty};

/// Time between two changes of the display.
const INTERVAL: Duration = Duration::from_millis(100);

/// How long messages about a failed step may come after the failure.
const LAST_MESSAGES: Duration = Duration::from_secs(3);

/// How to show a build (`--progress`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// `tty` if standard error is a terminal, and `plain` otherwise.
    #[default]
    Auto,
    Plain,
    Tty,
    RawJson,
    /// Shows only errors.
    Quiet,
}

/// The value of `--progress` is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown progress {0:?}: expected auto, none, plain, quiet, rawjson or tty")]
pub struct UnknownMode(String);

impl FromStr for Mode {
    type Err = UnknownMode;

    fn from_str(text: &str) -> Result<Self, UnknownMode> {
        Ok(match text {
            "" | "auto" => Self::Auto,
            "plain" => Self::Plain,
            "tty" => Self::Tty,
            "rawjson" => Self::RawJson,
            "quiet" | "none" => Self::Quiet,
            _ => return Err(UnknownMode(text.to_owned())),
        })
    }
}

/// Shows the messages of one build, or of several that run together. Clones show the same display.
#[derive(Clone)]
pub struct Display {
    screen: Arc<Mutex<Screen>>,
}

struct Screen {
    view: View,
    clock: Arc<dyn Clock>,
    colors: Colors,
    output: Box<dyn Write + Send>,
    /// Whether the output is a terminal, which texts of the build must not control. Logs keep them as they are.
    is_terminal: bool,
    /// Whether a message has come since the last report.
    has_news: bool,
    /// Number of [`Pause`]s.
    pauses: usize,
}

enum View {
    Plain(Box<Plain>),
    Tty(Box<Tty>, Frame),
    RawJson,
    Quiet,
}

/// Keeps a display from changing, until the value is dropped. Another program can use the terminal meanwhile.
#[derive(Debug)]
pub struct Pause(Display);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.screen().pauses -= 1;
    }
}

impl Debug for Display {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Display").finish_non_exhaustive()
    }
}

impl Display {
    /// Creates a display on standard error.
    pub fn new(mode: Mode) -> Self {
        let view = match mode {
            Mode::Auto if is_terminal() => View::Tty(Box::default(), Frame::default()),
            Mode::Tty => View::Tty(Box::default(), Frame::default()),
            Mode::Auto | Mode::Plain => View::Plain(Box::default()),
            Mode::RawJson => View::RawJson,
            Mode::Quiet => View::Quiet,
        };
        let screen = Screen {
            view,
            clock: Arc::new(SystemClock),
            colors: Colors::of_terminal(is_terminal()),
            output: Box::new(std::io::stderr()),
            is_terminal: rustix::termios::isatty(std::io::stderr()),
            has_news: false,
            pauses: 0,
        };
        Self {
            screen: Arc::new(Mutex::new(screen)),
        }
    }

    fn screen(&self) -> MutexGuard<'_, Screen> {
        self.screen.lock()
    }

    /// Shows messages until there are no more, such as those of `Control/Status`. Call [`Self::finish`] afterwards.
    ///
    /// # Errors
    /// Returns the first error of the stream.
    pub async fn follow<E>(
        &self,
        messages: impl Stream<Item = Result<StatusResponse, E>>,
    ) -> Result<(), E> {
        let mut messages = pin!(messages);
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                message = messages.next() => match message {
                    Some(message) => self.screen().apply(&message?),
                    None => return Ok(()),
                },
                _ = ticks.tick() => self.screen().draw(),
            }
        }
    }

    /// Waits until the display has a failed step. The answer to a build can come before the last messages about its
    /// steps.
    pub async fn failure(&self) {
        let mut ticks = tokio::time::interval(INTERVAL);
        let wait = async {
            while !self.screen().has_failure() {
                ticks.tick().await;
            }
        };
        // Without the failure, the display only shows less.
        let _ = tokio::time::timeout(LAST_MESSAGES, wait).await;
    }

    /// Stops the display. Shows the output of the steps that have failed before.
    pub fn pause(&self) -> Pause {
        let mut screen = self.screen();
        screen.pauses += 1;
        screen.report(false);
        drop(screen);
        Pause(self.clone())
    }

    /// Shows the end of the build: the output of failed steps, and warnings.
    pub fn finish(&self) {
        self.screen().finish();
    }
}

impl Screen {
    fn apply(&mut self, message: &StatusResponse) {
        let now = self.clock.now();
        self.has_news = true;
        match &mut self.view {
            View::Plain(plain) => plain.apply(message, now),
            View::Tty(tty, _) => tty.apply(message, now),
            View::RawJson => {
                let line = json::line(message);
                self.write(line.as_bytes());
            }
            View::Quiet => {}
        }
    }

    /// Returns whether a step has failed. Always true for displays that show no failed steps.
    fn has_failure(&self) -> bool {
        let trace = match &self.view {
            View::Plain(plain) => &plain.trace,
            View::Tty(tty, _) => &tty.trace,
            View::RawJson | View::Quiet => return true,
        };
        trace.steps.iter().any(trace::Step::has_failed)
    }

    fn draw(&mut self) {
        if self.pauses > 0 {
            return;
        }
        let now = self.clock.now();
        let text = match &mut self.view {
            View::Plain(plain) => {
                let text = plain.print(now);
                return self.write_foreign(&text);
            }
            View::Tty(tty, frame) => {
                let size = terminal_size();
                // The cursor is in the row after the last line. Some terminals begin a new row after the last
                // column.
                let room = Size {
                    rows: size.rows - 1,
                    columns: size.columns - 1,
                };
                let lines = tty.lines(now, room);
                frame.replace(lines, size, &self.colors).into_bytes()
            }
            View::RawJson | View::Quiet => return,
        };
        self.write(&text);
    }

    /// Shows everything until now, and the output of failed steps.
    fn report(&mut self, has_ended: bool) {
        if !std::mem::take(&mut self.has_news) {
            return;
        }
        let now = self.clock.now();
        match &mut self.view {
            View::Plain(plain) => {
                let text = plain.finish(now);
                self.write_foreign(&text);
            }
            View::Tty(tty, frame) => {
                let size = terminal_size();
                let mut text = frame.clear(size);
                for line in tty.all_lines(now, size.columns - 1, has_ended) {
                    text.push_str(&self.colors.paint(line.style, &line.text));
                    text.push_str("\r\n");
                }
                self.write(text.as_bytes());
                self.write_failures();
            }
            View::RawJson | View::Quiet => {}
        }
    }

    fn write_failures(&mut self) {
        if let View::Tty(tty, _) = &mut self.view {
            // See `write`.
            let _ = tty.write_failures(&self.colors, &mut self.output);
        }
    }

    fn finish(&mut self) {
        self.report(true);
        let trace = match &self.view {
            View::Plain(plain) => &plain.trace,
            View::Tty(tty, _) => &tty.trace,
            View::RawJson | View::Quiet => return,
        };
        let text = warnings(trace, &self.colors);
        self.write_foreign(text.as_bytes());
    }

    /// Writes lines with texts of the build.
    fn write_foreign(&mut self, text: &[u8]) {
        match self.is_terminal {
            true => {
                let text = escape::whole_lines(text, self.colors.are_on);
                self.write(text.as_bytes());
            }
            false => self.write(text),
        }
    }

    fn write(&mut self, text: &[u8]) {
        // A build goes on if nobody reads its progress.
        let _ = self.output.write_all(text);
        let _ = self.output.flush();
    }
}

/// Returns whether standard error is a terminal in which the display can change in place.
fn is_terminal() -> bool {
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    rustix::termios::isatty(std::io::stderr()) && !is_dumb
}

fn terminal_size() -> Size {
    let size = rustix::termios::tcgetwinsize(std::io::stderr());
    // Some consoles do not tell their size.
    let (rows, columns) = match size {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (size.ws_row, size.ws_col),
        _ => (24, 80),
    };
    Size {
        rows: usize::from(rows.max(2)),
        columns: usize::from(columns.max(2)),
    }
}

/// Returns the text about all warnings of a build.
fn warnings(trace: &Trace, colors: &Colors) -> String {
    let warnings: Vec<_> = trace.warnings().collect();
    let count = match warnings.len() {
        0 => return String::new(),
        1 => "1 warning found:".to_owned(),
        count => format!("{count} warnings found:"),
    };
    let mut text = format!("\n {}\n", colors.paint(Style::Warning, &count));
    for warning in warnings {
        text.push_str(&format!(" - {}\n", String::from_utf8_lossy(&warning.short)));
        for detail in &warning.detail {
            text.push_str(&format!("{}\n", String::from_utf8_lossy(detail)));
        }
        if !warning.url.is_empty() {
            text.push_str(&format!("More info: {}\n", warning.url));
        }
        text.push_str(&source::of_warning(warning));
        text.push('\n');
    }
    text
}
