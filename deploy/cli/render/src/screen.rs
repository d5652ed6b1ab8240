//! Prints progress. A terminal shows bars that are redrawn in place; other outputs
//! receive one line for each change.

use std::collections::BTreeMap;
use std::io::Write as _;

use crate::human::{ellipsis, printable};
use crate::{output, terminal};

const BAR_WIDTH: usize = 50;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// Text of the line before the colon.
    pub label: String,
    /// Text of the line after the colon.
    pub words: String,
    /// Completed steps and total steps of the line's progress bar; `None` for a line without a bar.
    pub bar: Option<(usize, usize)>,
}

/// Display of progress on standard output.
#[derive(Debug)]
pub struct Screen {
    quiet: bool,
    terminal: bool,
    drawn: usize,
    lines: Vec<Line>,
    verify: Option<String>,
    said: BTreeMap<String, String>,
}

impl Screen {
    /// Creates the display. If `quiet` is true, it prints nothing.
    pub fn new(quiet: bool) -> Self {
        Self {
            quiet,
            terminal: terminal::stdout_is_terminal(),
            drawn: 0,
            lines: Vec::new(),
            verify: None,
            said: BTreeMap::new(),
        }
    }

    pub fn show(&mut self, lines: &[Line]) {
        lines.clone_into(&mut self.lines);
        self.draw();
    }

    /// Shows the state of the verification, which begins once all tasks are running.
    pub fn verify(&mut self, words: &str) {
        self.verify = Some(words.to_owned());
        self.draw();
    }

    /// Flushes the output, so that the cursor stands below the bars.
    pub fn finish(&mut self) {
        let _ = std::io::stdout().flush();
    }

    fn draw(&mut self) {
        if self.quiet {
            return;
        }
        let verify = self.verify.iter().map(|words| Line {
            label: "verify".to_owned(),
            words: words.clone(),
            bar: None,
        });
        let lines: Vec<Line> = self.lines.iter().cloned().chain(verify).collect();
        // The cursor cannot return to lines that have left the window.
        self.terminal &=
            terminal::size().is_none_or(|(rows, _)| rows == 0 || lines.len() < usize::from(rows));
        if self.terminal {
            self.redraw(&lines)
        } else {
            self.say(&lines)
        }
    }

    fn redraw(&mut self, lines: &[Line]) {
        let width = terminal::size()
            .map_or(80, |(_, columns)| usize::from(columns))
            .max(20);
        let mut text = String::new();
        if self.drawn > 0 {
            text.push_str(&format!("\x1b[{}A", self.drawn));
        }

        for line in lines {
            text.push_str(&format!(
                "\x1b[2K{}\n",
                ellipsis(&printable(&with_bar(line)), width - 1)
            ));
        }

        for _ in lines.len()..self.drawn {
            text.push_str("\x1b[2K\n");
        }

        self.drawn = self.drawn.max(lines.len());
        let mut stdout = std::io::stdout().lock();
        let _ = stdout
            .write_all(text.as_bytes())
            .and_then(|()| stdout.flush());
    }

    fn say(&mut self, lines: &[Line]) {
        for line in lines {
            // In a log, the countdown would add a line every second. A fixed text replaces it.
            let words = if line.words.starts_with("Waiting ") {
                "Waiting to verify that tasks are stable..."
            } else {
                &line.words
            };
            if words.is_empty() || self.said.get(&line.label).is_some_and(|said| said == words) {
                continue;
            }
            self.said.insert(line.label.clone(), words.to_owned());
            let _ = output::line(printable(&format!("{}: {words}", line.label)));
        }
    }
}

fn with_bar(line: &Line) -> String {
    let Some((done, all)) = line.bar else {
        return format!("{}: {}", line.label, line.words);
    };
    let filled = BAR_WIDTH * done / all.max(1);
    let bar = if filled == 0 {
        " ".repeat(BAR_WIDTH)
    } else {
        format!("{:<BAR_WIDTH$}", format!("{}>", "=".repeat(filled - 1)))
    };
    format!("{}: {:<9} [{bar}]", line.label, line.words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_fill_up() {
        let line = |done| Line {
            label: "1/2".to_owned(),
            words: "ready".to_owned(),
            bar: Some((done, 9)),
        };
        assert_eq!(
            with_bar(&line(0)),
            format!("1/2: ready     [{}]", " ".repeat(50))
        );
        assert_eq!(
            with_bar(&line(9)),
            format!("1/2: ready     [{}>]", "=".repeat(49))
        );
    }
}
