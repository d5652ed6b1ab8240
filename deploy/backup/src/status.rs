//! The progress of one order, by which the order is judged.

use std::time::Duration;

use parking_lot::Mutex;
use shoal_copier::Control;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::{Event, Outcome, Progress};
use tokio::time::Instant;

/// An order fails after this time without progress.
const PATIENCE: Duration = Duration::from_mins(5);
/// The same for a command, which may think before it prints, and for a pull.
pub(crate) const LONG_PATIENCE: Duration = Duration::from_hours(1);
const LOOK: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Status(Mutex<State>);

#[derive(Default)]
struct State {
    progress: Progress,
    /// `None` unless the copier does the step.
    copier: Option<Control>,
    /// Grows with each sign of progress.
    signs: u64,
    /// `None` selects [`PATIENCE`].
    patience: Option<Duration>,
    /// The last messages of the step's program, after a colon.
    messages: String,
    pause: Duration,
    has_found_damage: bool,
}

impl Status {
    pub(crate) fn begin(&self, step: String) {
        let mut state = self.0.lock();
        *state = State {
            progress: Progress {
                step,
                ..Progress::default()
            },
            signs: state.signs + 1,
            pause: state.pause,
            has_found_damage: state.has_found_damage,
            ..State::default()
        };
    }

    /// Gives the present step another patience.
    pub(crate) fn allow(&self, patience: Duration) {
        self.0.lock().patience = Some(patience);
    }

    pub(crate) fn follow(&self, copier: Control) {
        self.0.lock().copier = Some(copier);
    }

    pub(crate) fn advance(&self, done_bytes: u64, total_bytes: u64) {
        let mut state = self.0.lock();
        state.signs += u64::from(state.progress.done_bytes != done_bytes);
        state.progress.done_bytes = done_bytes;
        state.progress.total_bytes = total_bytes;
    }

    /// Notes progress that users do not see.
    pub(crate) fn note_work(&self) {
        self.0.lock().signs += 1;
    }

    pub(crate) fn note_messages(&self, messages: String) {
        self.0.lock().messages = messages;
    }

    pub(crate) fn note_pause(&self, pause: Duration) {
        self.0.lock().pause = pause;
    }

    pub(crate) fn note_damage(&self) {
        self.0.lock().has_found_damage = true;
    }

    pub(crate) fn progress(&self) -> Progress {
        let state = self.0.lock();
        let mut progress = state.progress.clone();
        if let Some(copied) = state.copier.as_ref().map(Control::progress) {
            progress.done_bytes = copied.done_bytes;
            progress.total_bytes = copied.total_bytes;
        }
        progress
    }

    pub(crate) fn end(&self, result: Result<Outcome, Failure>) -> Event {
        let state = self.0.lock();
        Event::End {
            result,
            pause: state.pause,
            has_found_damage: state.has_found_damage,
        }
    }

    /// Returns when the order has made no progress for too long.
    pub(crate) async fn stalled(&self) -> Failure {
        let mut seen = None;
        let mut since = Instant::now();
        loop {
            tokio::time::sleep(LOOK).await;
            let state = self.0.lock();
            let signs = Some((state.signs, state.copier.as_ref().map(Control::steps)));
            let patience = state.patience.unwrap_or(PATIENCE);
            if std::mem::replace(&mut seen, signs) != signs {
                since = Instant::now();
            } else if since.elapsed() >= patience {
                let State {
                    progress, messages, ..
                } = &*state;
                let minutes = patience.as_secs() / 60;
                return Failure::unavailable(format!(
                    "no data has moved for {minutes} minutes while {}{messages}",
                    progress.step
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes until the failure, if `sign` is called once a minute for half an hour.
    async fn minutes(status: &Status, sign: impl Fn(u64)) -> u64 {
        let begin = Instant::now();
        let signs = async {
            for minute in 1..=30 {
                tokio::time::sleep(Duration::from_mins(1)).await;
                sign(minute);
            }
            std::future::pending().await
        };
        tokio::select! {
            failure = status.stalled() => assert!(failure.message.ends_with("while saving"), "{failure}"),
            () = signs => {}
        }
        begin.elapsed().as_secs() / 60
    }

    #[tokio::test(start_paused = true)]
    async fn only_moving_data_and_waits_keep_an_order_alive() {
        let status = &Status::default();
        status.begin("saving".to_owned());
        assert_eq!(minutes(status, |minute| status.advance(0, minute)).await, 5);
        assert_eq!(
            minutes(status, |minute| status.advance(minute, 0)).await,
            35
        );
        assert_eq!(minutes(status, |_| status.note_work()).await, 35);
        assert_eq!(
            minutes(status, |_| status.begin("saving".to_owned())).await,
            35
        );
        status.allow(LONG_PATIENCE);
        assert_eq!(minutes(status, |_| ()).await, 60);
    }
}
