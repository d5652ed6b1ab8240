//! Progress of transfers: one line for each layer. On a terminal, a line is redrawn when its layer
//! progresses. Otherwise only changes of the status are printed.

use std::io::Write as _;

use http::Response;
use hyper::body::Incoming;
use serde_json::Value;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::stream::each_document;
use shoal_render::exit::fail;
use shoal_render::{human, output, terminal};

/// Widest bar, in characters.
const BAR: usize = 50;

/// Stream on which progress is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum To {
    Stdout,
    Stderr,
    Nowhere,
}

impl To {
    fn print(self, text: &str) -> anyhow::Result<()> {
        match self {
            Self::Stdout => output::exact_text(text),
            Self::Stderr => Ok(std::io::stderr().lock().write_all(text.as_bytes())?),
            Self::Nowhere => Ok(()),
        }
    }

    /// Returns the rows and columns if the stream is a terminal.
    fn size(self) -> Option<(usize, usize)> {
        let is_terminal = match self {
            Self::Stdout => terminal::stdout_is_terminal(),
            Self::Stderr => terminal::stderr_is_terminal(),
            Self::Nowhere => false,
        };
        // Some consoles do not tell their size.
        let (rows, columns) = terminal::size().unwrap_or((24, 80));
        is_terminal.then_some((usize::from(rows), usize::from(columns)))
    }
}

/// Shows the daemon's progress messages until the operation ends. An error message in the stream
/// makes the command fail.
pub(crate) async fn follow(response: Response<Incoming>, to: To) -> anyhow::Result<()> {
    let mut lines = Lines::default();
    each_document(response.into_body(), |message| {
        for field in ["errorDetail.message", "error"] {
            if !message.text(field).is_empty() {
                return Err(fail(1, message.text(field)));
            }
        }
        to.print(&lines.show(&message, to.size()))
    })
    .await
}

/// Lines that are on the screen.
#[derive(Debug, Default)]
struct Lines {
    /// Ids of the layers, each with a line of its own.
    layers: Vec<String>,
    /// Whether the cursor is on the bar of an operation without layers.
    has_bar: bool,
}

impl Lines {
    /// Returns the text that shows a message. `size` has the rows and columns of the terminal, or
    /// is `None` if the output is not a terminal.
    fn show(&mut self, message: &Value, size: Option<(usize, usize)>) -> String {
        let stream = message.text("stream");
        if !stream.is_empty() {
            self.layers.clear();
            return human::printable_lines(stream);
        }

        // Only a status without an id may have several lines, because it is never drawn again.
        let message = &match message.text("id") {
            "" => human::printable_json(message, human::printable_lines),
            _ => human::printable_json(message, human::printable),
        };
        let id = message.text("id");
        let status = message.text("status");
        if status.is_empty() {
            return String::new();
        }

        if id.is_empty() {
            self.layers.clear();
            let clear = if self.has_bar { "\x1b[2K" } else { "" };
            self.has_bar = has_progress(message) && size.is_some();
            return match size {
                Some((_, columns)) if self.has_bar => {
                    format!("{clear}{}\r", line(message, columns))
                }
                None if has_progress(message) => String::new(),
                _ => format!("{clear}{status}\n"),
            };
        }

        let Some((rows, columns)) = size else {
            return match has_progress(message) {
                true => String::new(),
                false => format!("{id}: {status}\n"),
            };
        };

        let line = line(message, columns);
        let Some(index) = self.layers.iter().position(|known| known == id) else {
            self.layers.push(id.to_owned());
            return format!("{line}\n");
        };

        let up = self.layers.len() - index;
        if up >= rows {
            // The line has left the screen, where the cursor cannot reach it.
            return String::new();
        }

        // Move up, clear the line, write it, and move back to the line below the last layer.
        let down = match up - 1 {
            0 => String::new(),
            down => format!("\x1b[{down}B"),
        };
        format!("\x1b[{up}A\r\x1b[2K{line}\n{down}")
    }
}

fn has_progress(message: &Value) -> bool {
    message.number("progressDetail.current") > 0 || message.number("progressDetail.total") > 0
}

/// Formats the line of a layer: `0123456789ab: Downloading [====>    ]  1.5MB/3MB`. The line fits
/// into `columns`, because the cursor would miss lines that are wrapped.
fn line(message: &Value, columns: usize) -> String {
    let mut text = match message.text("id") {
        "" => message.text("status").to_owned(),
        id => format!("{id}: {}", message.text("status")),
    };
    if has_progress(message) {
        let current = message.number("progressDetail.current");
        let total = message.number("progressDetail.total");
        let sizes = match total {
            0 => human::decimal_size(current),
            total => format!(
                "{:>7}/{}",
                human::decimal_size(current),
                human::decimal_size(total)
            ),
        };
        let room = columns.saturating_sub(text.chars().count() + sizes.len() + 5);
        if total > 0 && room >= 10 {
            text.push(' ');
            text.push_str(&bar(current, total, room.min(BAR)));
        }
        text.push(' ');
        text.push_str(&sizes);
    }
    text.chars().take(columns).collect()
}

fn bar(current: i64, total: i64, width: usize) -> String {
    let current = usize::try_from(current.clamp(0, total)).unwrap_or_default();
    let total = usize::try_from(total).unwrap_or(1);
    let done = current.saturating_mul(width) / total;
    format!("[{}>{}]", "=".repeat(done), " ".repeat(width - done))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// A terminal of which only the visible lines can change.
    struct Screen {
        lines: Vec<String>,
        row: usize,
        rows: usize,
    }

    impl Screen {
        fn print(&mut self, text: &str) {
            let mut rest = text;
            while let Some(first) = rest.chars().next() {
                if let Some(sequence) = rest.strip_prefix("\x1b[") {
                    let end = sequence.find(char::is_alphabetic).unwrap();
                    let count = sequence[..end].parse().unwrap_or(1);
                    let top = self.lines.len().saturating_sub(self.rows);
                    match &sequence[end..=end] {
                        "A" => self.row = self.row.saturating_sub(count).max(top),
                        "B" => self.row = (self.row + count).min(self.lines.len() - 1),
                        _ => self.lines[self.row].clear(),
                    }
                    rest = &sequence[end + 1..];
                    continue;
                }
                match first {
                    '\n' => {
                        self.row += 1;
                        if self.row == self.lines.len() {
                            self.lines.push(String::new());
                        }
                    }
                    '\r' => {}
                    letter => self.lines[self.row].push(letter),
                }
                rest = &rest[first.len_utf8()..];
            }
        }
    }

    fn layer(id: &str, status: &str, current: i64) -> Value {
        json!({"id": id, "status": status, "progressDetail": {"current": current, "total": 100}})
    }

    #[test]
    fn without_a_terminal_only_statuses_are_printed() {
        let mut lines = Lines::default();
        let messages = [
            json!({"status": "Pulling from app", "id": "latest"}),
            json!({"status": "Pulling fs layer", "progressDetail": {}, "id": "a"}),
            layer("a", "Downloading", 50),
            json!({"status": "Pull complete", "progressDetail": {}, "id": "a"}),
            json!({"status": "Digest: sha256:00"}),
            json!({"aux": {"Tag": "latest"}}),
        ];
        let text: String = messages
            .iter()
            .map(|message| lines.show(message, None))
            .collect();
        assert_eq!(
            text,
            "latest: Pulling from app\na: Pulling fs layer\na: Pull complete\nDigest: sha256:00\n"
        );
    }

    #[test]
    fn an_operation_without_layers_has_one_bar() {
        let messages = [
            json!({"status": "Downloading"}),
            layer("", "Importing", 50),
            layer("", "Importing", 99),
            json!({"status": "sha256:00"}),
        ];
        let shown = |size| {
            let mut lines = Lines::default();
            let shown = messages.iter().map(|message| lines.show(message, size));
            shown.collect::<Vec<_>>()
        };
        assert_eq!(shown(None).concat(), "Downloading\nsha256:00\n");
        let terminal = shown(Some((24, 30)));
        let expected = [
            "Downloading\n",
            "Importing     50B/100B\r",
            "\x1b[2KImporting     99B/100B\r",
            "\x1b[2Ksha256:00\n",
        ];
        assert_eq!(terminal, expected);
    }

    #[test]
    fn lines_fit_the_terminal() {
        let message = layer("0123456789ab", "Downloading", 50);
        assert_eq!(
            line(&message, 200),
            format!(
                "0123456789ab: Downloading [{}>{}]     50B/100B",
                "=".repeat(25),
                " ".repeat(25)
            )
        );
        assert_eq!(line(&message, 45), "0123456789ab: Downloading     50B/100B");
        assert_eq!(line(&message, 10), "0123456789");
    }

    #[test]
    fn a_registry_cannot_command_the_terminal() {
        for (message, shown) in [
            (
                json!({"id": "a\n", "status": "\x1b[2J"}),
                "a\\n: \\u{1b}[2J\n",
            ),
            (json!({"status": "a\n\x07"}), "a\n\\u{7}\n"),
            (json!({"stream": "\x1b[2J\n"}), "\\u{1b}[2J\n"),
        ] {
            assert_eq!(Lines::default().show(&message, Some((24, 80))), shown);
        }
    }

    proptest! {
        #[test]
        fn every_visible_line_shows_the_last_status(
            messages in prop::collection::vec((0..12_usize, 0..100_i64), 1..60),
            rows in 2..16_usize,
        ) {
            let mut lines = Lines::default();
            let mut screen = Screen { lines: vec![String::new()], row: 0, rows };
            let mut last = std::collections::BTreeMap::new();
            for (layer_number, current) in messages {
                let message = layer(&format!("l{layer_number}"), "Downloading", current);
                screen.print(&lines.show(&message, Some((rows, 80))));
                last.insert(layer_number, line(&message, 80));
            }
            prop_assert_eq!(screen.row, last.len());
            prop_assert_eq!(screen.lines.len(), last.len() + 1);
            let top = screen.lines.len().saturating_sub(rows);
            let visible: Vec<_> = screen.lines[top..last.len()].to_vec();
            for text in visible {
                prop_assert!(last.values().any(|line| *line == text), "{}", text);
            }
        }
    }
}
