//! The display `plain`: lines that begin with the number of their step. Scripts read them, so they are those of
//! `docker buildx build --progress=plain`.

use std::collections::HashMap;
use std::io::Write;
use std::time::Duration;

use shoal_buildkit::control::{StatusResponse, VertexStatus};
use shoal_proto::time::Timestamp;

use super::text::{self, Recent, Stamps};
use super::trace::{Step, Trace, status_seconds};

/// Time after which the output of a hidden step interrupts that of the shown one.
const MAX_OUTPUT_DELAY: Duration = Duration::from_secs(5);
/// Time without output after which another step can take the place of the shown one.
const SILENCE: Duration = Duration::from_secs(1);
/// Least time between two lines about an unfinished transfer.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);

/// Number of lines that the end of the build repeats of the output of a failed step.
const REPEATED_LINES: usize = 10;

/// Converts the messages of a build to lines. Shows one step at a time, and keeps the output of the others
/// until that step has ended.
#[derive(Debug, Default)]
pub(super) struct Plain {
    pub(super) trace: Trace,
    blocks: HashMap<usize, Block>,
    /// The step to which the last line belongs, if it has not ended.
    current: Option<usize>,
    last_number: usize,
}

/// What has been printed of a step.
#[derive(Debug)]
struct Block {
    /// Number in front of the lines. Steps are numbered in the order in which they are shown.
    number: usize,
    stamps: Stamps,
    /// Output that waits until the step is shown.
    waiting: Vec<u8>,
    recent: Recent,
    is_inside_line: bool,
    has_changed: bool,
    /// Time of the first change that waits.
    waits_since: Option<Timestamp>,
    shown_at: Timestamp,
    transfers: HashMap<String, Transfer>,
    warnings: usize,
    /// The end that has been printed.
    end: Option<Timestamp>,
}

impl Default for Block {
    fn default() -> Self {
        Self {
            number: 0,
            stamps: Stamps::default(),
            waiting: Vec::new(),
            recent: Recent::new(REPEATED_LINES),
            is_inside_line: false,
            has_changed: false,
            waits_since: None,
            shown_at: Timestamp::ZERO,
            transfers: HashMap::new(),
            warnings: 0,
            end: None,
        }
    }
}

#[derive(Debug)]
struct Transfer {
    shown_at: Timestamp,
    is_complete: bool,
}

impl Plain {
    /// Takes a message. [`Self::print`] shows it.
    pub(super) fn apply(&mut self, message: &StatusResponse, now: Timestamp) {
        let changes = self.trace.apply(message);
        for (number, seconds, output) in changes.output {
            let block = self.blocks.entry(number).or_default();
            let text = block.stamps.add(seconds, &output);
            block.recent.push(&text);
            block.waiting.extend(text);
            block.change(now);
        }
        for number in changes.steps {
            self.blocks.entry(number).or_default().change(now);
        }
    }

    /// Returns the lines to print now.
    pub(super) fn print(&mut self, now: Timestamp) -> Vec<u8> {
        let mut lines = Vec::new();
        let mut finished = self.changed(Step::has_finished);
        // The shown step ends first, and then the others in the order of their ends.
        finished.sort_by_key(|number| {
            (
                Some(*number) != self.current,
                self.trace.steps[*number].end(),
            )
        });
        for number in finished {
            self.print_step(number, now, &mut lines);
        }

        let working = self.changed(|step| step.has_started() && !step.has_finished());
        if let Some(number) = self.next(&working, now) {
            self.print_step(number, now, &mut lines);
        }
        lines
    }

    /// Returns the end of the output, with everything that still waits.
    pub(super) fn finish(&mut self, now: Timestamp) -> Vec<u8> {
        let mut lines = self.print(now);
        for number in self.changed(Step::has_started) {
            self.print_step(number, now, &mut lines);
        }
        self.repeat_failures(&mut lines);
        lines
    }

    /// Repeats the end of the output of each failed step, because the cause of the failure is usually there.
    fn repeat_failures(&mut self, lines: &mut Vec<u8>) {
        for number in self.trace.new_failures() {
            let step = &self.trace.steps[number];
            let block = self.blocks.entry(number).or_default();
            put(lines, format_args!("------\n > {}:\n", step.name));
            if block.recent.dropped > 0 {
                let count = block.recent.dropped;
                let text =
                    format_args!("({count} earlier lines are above, at #{})\n", block.number);
                put(lines, text);
            }
            for line in block.recent.lines() {
                lines.extend(line);
                lines.push(b'\n');
            }
            put(lines, format_args!("------\n"));
        }
    }

    fn changed(&self, is: impl Fn(&Step) -> bool) -> Vec<usize> {
        let started = self.trace.started.iter().copied();
        let has_changed = |number: &usize| {
            let block = self.blocks.get(number);
            block.is_some_and(|block| block.has_changed) && is(&self.trace.steps[*number])
        };
        started.filter(has_changed).collect()
    }

    /// Chooses one of the steps that work and have something new.
    fn next(&self, working: &[usize], now: Timestamp) -> Option<usize> {
        let longest = working
            .iter()
            .copied()
            .min_by_key(|number| self.blocks[number].waits_since);
        let Some(current) = self.current else {
            let has_output = |number: &&usize| !self.blocks[*number].waiting.is_empty();
            return working.iter().find(has_output).copied().or(longest);
        };
        let waits_long = |number: &usize| {
            let since = self.blocks[number].waits_since;
            since.is_some_and(|since| now.since(since) >= MAX_OUTPUT_DELAY)
        };
        if working.contains(&current) {
            return longest.filter(waits_long).or(Some(current));
        }
        let is_silent = now.since(self.blocks[&current].shown_at) >= SILENCE;
        longest.filter(|_| is_silent)
    }

    fn print_step(&mut self, number: usize, now: Timestamp, lines: &mut Vec<u8>) {
        if self.current != Some(number) {
            self.switch_to(number, lines);
        }
        let step = &self.trace.steps[number];
        let block = self.blocks.entry(number).or_default();
        block.print_transfers(step, now, lines);
        for warning in &step.warnings[block.warnings..] {
            let text = String::from_utf8_lossy(&warning.short);
            put(lines, format_args!("#{} WARN: {text}\n", block.number));
        }
        block.warnings = step.warnings.len();
        block.print_output(lines);
        block.has_changed = false;
        block.waits_since = None;
        block.shown_at = now;
        self.current = Some(number);

        if step.has_finished() {
            block.end_line(lines);
            if block.end != step.end() {
                put(
                    lines,
                    format_args!("#{} {}\n", block.number, end(step, now)),
                );
            }
            block.end = step.end();
            self.current = None;
        }
    }

    fn switch_to(&mut self, number: usize, lines: &mut Vec<u8>) {
        let last = self.current.and_then(|last| self.blocks.get_mut(&last));
        if let Some(last) = last {
            last.end_line(lines);
            put(lines, format_args!("#{} ...\n", last.number));
        }
        let block = self.blocks.entry(number).or_default();
        if self.last_number > 0 {
            lines.push(b'\n');
        }
        if block.number == 0 {
            self.last_number += 1;
            block.number = self.last_number;
        }
        let name = &self.trace.steps[number].name;
        put(lines, format_args!("#{} {name}\n", block.number));
    }
}

impl Block {
    fn change(&mut self, now: Timestamp) {
        self.has_changed = true;
        self.waits_since.get_or_insert(now);
    }

    fn print_transfers(&mut self, step: &Step, now: Timestamp, lines: &mut Vec<u8>) {
        for status in &step.statuses {
            let is_complete = status.completed.is_some();
            let is_due = self.transfers.get(&status.id).is_none_or(|last| {
                let has_ended = is_complete && !last.is_complete;
                has_ended || (!is_complete && now.since(last.shown_at) >= TRANSFER_INTERVAL)
            });
            if is_due {
                self.end_line(lines);
                let text = transfer(status, now);
                put(lines, format_args!("#{} {text}\n", self.number));
                let shown = Transfer {
                    shown_at: now,
                    is_complete,
                };
                self.transfers.insert(status.id.clone(), shown);
            }
        }
    }

    fn print_output(&mut self, lines: &mut Vec<u8>) {
        let output = std::mem::take(&mut self.waiting);
        for line in output.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_inside_line {
                put(lines, format_args!("#{} ", self.number));
            }
            lines.extend(line);
            self.is_inside_line = !line.ends_with(b"\n");
        }
    }

    fn end_line(&mut self, lines: &mut Vec<u8>) {
        if std::mem::take(&mut self.is_inside_line) {
            lines.push(b'\n');
        }
    }
}

/// Describes a transfer, such as `transferring context: 55B 0.2s done`.
fn transfer(status: &VertexStatus, now: Timestamp) -> String {
    let mut text = status.id.clone();
    if status.total != 0 {
        let sizes = (text::size(status.current), text::size(status.total));
        text.push_str(&format!(" {} / {}", sizes.0, sizes.1));
    } else if status.current != 0 {
        text.push_str(&format!(" {}", text::size(status.current)));
    }
    let seconds = status_seconds(status, now);
    if seconds > 0.01 {
        text.push_str(&format!(" {seconds:.1}s"));
    }
    if status.completed.is_some() {
        text.push_str(" done");
    }
    text
}

fn end(step: &Step, now: Timestamp) -> String {
    match step.error() {
        Some(_) if step.was_cancelled() => "CANCELED".to_owned(),
        Some(error) => format!("ERROR: {error}"),
        None if step.is_cached() => "CACHED".to_owned(),
        None => format!("DONE {:.1}s", step.seconds(now)),
    }
}

fn put(lines: &mut Vec<u8>, text: std::fmt::Arguments) {
    // Writing to memory cannot fail.
    let _ = lines.write_fmt(text);
}
