//! The display `tty`, which changes in place. [`Tty::lines`] computes its lines from the state of the build, the time
//! and the size of the terminal.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Seek, Write};

use shoal_buildkit::control::{StatusResponse, VertexStatus};
use shoal_proto::time::Timestamp;
use tempfile::SpooledTempFile;

use super::colors::{Colors, Style};
use super::escape::{clip, one_row, whole_line, width};
use super::text::{self, Recent, Stamps};
use super::trace::{Step, Trace, status_seconds};

/// Number of lines of output to show for each step that works.
const OUTPUT_LINES: usize = 6;
/// Bytes of output of a step to keep in memory. With more, all of them are in a temporary file.
const MEMORY_LIMIT: usize = 4 << 20;
/// Columns for the time at the end of a line.
const TIME_COLUMNS: usize = 8;

/// Rows and columns of the terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) rows: usize,
    pub(super) columns: usize,
}

#[derive(Debug, Default)]
pub(super) struct Tty {
    pub(super) trace: Trace,
    /// Output of the steps that work or have failed.
    outputs: HashMap<usize, Output>,
    began: Option<Timestamp>,
}

#[derive(Debug)]
struct Output {
    recent: Recent,
    stamps: Stamps,
    whole: SpooledTempFile,
    /// Whether a part of the output could not be kept.
    is_incomplete: bool,
}

impl Default for Output {
    fn default() -> Self {
        Self {
            recent: Recent::new(OUTPUT_LINES),
            stamps: Stamps::default(),
            whole: SpooledTempFile::new(MEMORY_LIMIT),
            is_incomplete: false,
        }
    }
}

/// One line of the display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) style: Style,
}

/// Lines that are left out when the terminal has too few rows, the first kind first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    DetailOfFinished,
    Finished,
    Output,
    DetailOfWorking,
    Working,
    Header,
}

impl Tty {
    pub(super) fn apply(&mut self, message: &StatusResponse, now: Timestamp) {
        self.began.get_or_insert(now);
        let changes = self.trace.apply(message);
        for (number, seconds, bytes) in changes.output {
            self.outputs
                .entry(number)
                .or_default()
                .push(seconds, &bytes);
        }
        for number in changes.steps {
            let step = &self.trace.steps[number];
            if step.has_finished() && step.error().is_none() {
                self.outputs.remove(&number);
            }
        }
    }

    /// Returns the lines for a terminal with room for `size`.
    pub(super) fn lines(&self, now: Timestamp, size: Size) -> Vec<Line> {
        let has_output = |number: &&usize| {
            self.outputs.contains_key(*number) && !self.trace.steps[**number].has_finished()
        };
        let talking = self.trace.started.iter().filter(has_output).count();
        let free = size.rows.saturating_sub(1 + talking);
        let output_lines = (free / talking.max(1)).min(OUTPUT_LINES);
        let lines = self.weighted_lines(now, size.columns, output_lines, "");

        let excess = lines.len().saturating_sub(size.rows);
        let mut order: Vec<_> = (0..lines.len()).collect();
        order.sort_by_key(|index| lines[*index].0);
        let left_out = &order[..excess];
        let lines = lines.into_iter().enumerate();
        lines
            .filter(|(index, _)| !left_out.contains(index))
            .map(|(_, (_, line))| line)
            .collect()
    }

    /// Returns all lines, for the end of the display.
    pub(super) fn all_lines(&self, now: Timestamp, columns: usize, has_ended: bool) -> Vec<Line> {
        let end = if has_ended { " FINISHED" } else { "" };
        let lines = self.weighted_lines(now, columns, 0, end);
        lines.into_iter().map(|(_, line)| line).collect()
    }

    fn weighted_lines(
        &self,
        now: Timestamp,
        columns: usize,
        output_lines: usize,
        end: &str,
    ) -> Vec<(Weight, Line)> {
        let mut lines = vec![(Weight::Header, self.header(now, columns, end))];
        for number in &self.trace.started {
            self.step_lines(*number, now, columns, output_lines, &mut lines);
        }
        lines
    }

    fn header(&self, now: Timestamp, columns: usize, end: &str) -> Line {
        let seconds = self
            .began
            .map_or(0.0, |began| now.since(began).as_secs_f64());
        let (finished, all) = self.trace.counts();
        let text = format!("[+] Building {seconds:.1}s ({finished}/{all}){end}");
        Line {
            text: clip(&text, columns).to_owned(),
            style: Style::Normal,
        }
    }

    fn step_lines(
        &self,
        number: usize,
        now: Timestamp,
        columns: usize,
        output_lines: usize,
        lines: &mut Vec<(Weight, Line)>,
    ) {
        let step = &self.trace.steps[number];
        let (of_step, of_detail) = match step.has_finished() && !step.has_failed() {
            true => (Weight::Finished, Weight::DetailOfFinished),
            false => (Weight::Working, Weight::DetailOfWorking),
        };
        let name = one_row(step.name.as_bytes());
        let title = match () {
            () if step.was_cancelled() => format!(" => CANCELED {name}"),
            () if step.error().is_some() => format!(" => ERROR {name}"),
            () if step.is_cached() => format!(" => CACHED {name}"),
            () => format!(" => {name}"),
        };
        let line = timed(&title, step.seconds(now), style(step), columns);
        lines.push((of_step, line));

        for status in &step.statuses {
            let seconds = status_seconds(status, now);
            let style = match status.completed {
                Some(_) => Style::Done,
                None => Style::Normal,
            };
            let text = format!(" => => {}", transfer(status));
            lines.push((of_detail, timed(&text, seconds, style, columns)));
        }
        for warning in &step.warnings {
            let text = format!(" => WARN: {}", one_row(&warning.short));
            let line = Line {
                text: clip(&text, columns).to_owned(),
                style: Style::Warning,
            };
            lines.push((of_detail, line));
        }
        if let Some(output) = self.outputs.get(&number).filter(|_| !step.has_finished()) {
            let recent: Vec<_> = output.recent.lines().rev().take(output_lines).collect();
            for row in recent.into_iter().rev() {
                let text = format!(" => => # {}", one_row(row));
                let line = Line {
                    text: clip(&text, columns).to_owned(),
                    style: Style::Output,
                };
                lines.push((Weight::Output, line));
            }
        }
    }

    /// Writes the whole output of each failed step.
    pub(super) fn write_failures(
        &mut self,
        colors: &Colors,
        to: &mut dyn Write,
    ) -> std::io::Result<()> {
        for number in self.trace.new_failures() {
            let name = one_row(self.trace.steps[number].name.as_bytes());
            writeln!(to, "------\n > {name}:")?;
            if let Some(output) = self.outputs.get_mut(&number) {
                output.write(colors, to)?;
            }
            writeln!(to, "------")?;
        }
        Ok(())
    }
}

impl Output {
    fn push(&mut self, seconds: f64, bytes: &[u8]) {
        self.recent.push(bytes);
        let text = self.stamps.add(seconds, bytes);
        // The disk can be full.
        self.is_incomplete |= self.whole.write_all(&text).is_err();
    }

    fn write(&mut self, colors: &Colors, to: &mut dyn Write) -> std::io::Result<()> {
        self.whole.rewind()?;
        let mut lines = BufReader::new(&mut self.whole);
        let mut line = Vec::new();
        while lines.read_until(b'\n', &mut line)? > 0 {
            let text = line.strip_suffix(b"\n").unwrap_or(&line);
            writeln!(to, "{}", whole_line(text, colors.are_on))?;
            line.clear();
        }
        if self.is_incomplete {
            writeln!(
                to,
                "(a part is missing, because the folder for temporary files is full)"
            )?;
        }
        Ok(())
    }
}

fn style(step: &Step) -> Style {
    match step.has_finished() {
        _ if step.was_cancelled() => Style::Cancelled,
        _ if step.error().is_some() => Style::Failed,
        true => Style::Done,
        false => Style::Normal,
    }
}

fn transfer(status: &VertexStatus) -> String {
    let name = one_row(status.id.as_bytes());
    match (status.current, status.total) {
        (0, 0) => name,
        (current, 0) => format!("{name} {}", text::size(current)),
        (current, total) => format!("{name} {} / {}", text::size(current), text::size(total)),
    }
}

/// Returns a line with a time at its end, if the terminal has room for both.
fn timed(text: &str, seconds: f64, style: Style, columns: usize) -> Line {
    let time = format!("{seconds:.1}s");
    let room = columns.saturating_sub(TIME_COLUMNS.max(time.len() + 1));
    let text = if room < 2 * TIME_COLUMNS {
        clip(text, columns).to_owned()
    } else {
        let text = clip(text, room);
        let gap = columns - width(text) - time.len();
        format!("{text}{}{time}", " ".repeat(gap))
    };
    Line { text, style }
}
