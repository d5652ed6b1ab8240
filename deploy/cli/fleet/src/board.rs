//! Works on several machines side by side, with a line of progress for each.

use futures::StreamExt as _;
use parking_lot::Mutex;
use shoal_render::screen::{Line, Screen};

/// Machines that are worked on at a time. By default, the sshd of a jump host drops logins beyond ten.
const WIDTH: usize = 10;

/// Returns the results in the order of the jobs.
pub(crate) async fn side_by_side<T>(jobs: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let numbered = jobs
        .enumerate()
        .map(async |(number, job)| (number, job.await));
    let mut results: Vec<_> = futures::stream::iter(numbered)
        .buffer_unordered(WIDTH)
        .collect()
        .await;
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

/// The lines of progress, by the names of the machines.
#[derive(Debug)]
pub(crate) struct Board(Mutex<(Screen, Vec<Line>)>);

impl Board {
    pub(crate) fn new() -> Self {
        Self(Mutex::new((Screen::new(false), Vec::new())))
    }

    pub(crate) fn row(&self, name: &str) -> Row<'_> {
        Row {
            board: self,
            name: shoal_render::human::printable(name),
        }
    }
}

/// The line of one machine.
#[derive(Debug)]
pub(crate) struct Row<'a> {
    board: &'a Board,
    name: String,
}

impl Row<'_> {
    pub(crate) fn say(&self, words: &str) {
        let (screen, lines) = &mut *self.board.0.lock();
        let line = Line {
            label: self.name.clone(),
            words: words.to_owned(),
            bar: None,
        };
        match lines.iter_mut().find(|line| line.label == self.name) {
            Some(place) => *place = line,
            None => lines.push(line),
        }
        screen.show(lines);
    }

    /// Draws the board anew from now on. A terminal would otherwise overwrite the lines that were printed below it.
    pub(crate) fn continue_below(&self) {
        self.board.0.lock().0 = Screen::new(false);
    }

    /// Shows a failure in the line, and puts the machine's name before its error.
    pub(crate) fn settle<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        result.map_err(|error| {
            self.say("failed");
            error.context(self.name.clone())
        })
    }
}

/// Returns all values, or one error with a paragraph for each failure.
pub(crate) fn all_of<T>(
    results: impl IntoIterator<Item = anyhow::Result<T>>,
) -> anyhow::Result<Vec<T>> {
    let mut values = Vec::new();
    let mut failures = Vec::new();
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    match failures.is_empty() {
        true => Ok(values),
        false => Err(anyhow::Error::msg(failures.join("\n"))),
    }
}
