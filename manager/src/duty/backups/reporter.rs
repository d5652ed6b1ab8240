//! Passes the progress and the results of runs to the user who has asked for them.

use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::BackupEvent;
use tokio::sync::mpsc;

/// Tells a user how the work goes. The default tells nobody.
#[derive(Clone, Default)]
pub struct Reporter {
    events: Option<mpsc::UnboundedSender<BackupEvent>>,
    name: String,
}

impl Reporter {
    pub fn new() -> (Self, mpsc::UnboundedReceiver<BackupEvent>) {
        let (sender, events) = mpsc::unbounded_channel();
        let reporter = Self {
            events: Some(sender),
            name: String::new(),
        };
        (reporter, events)
    }

    pub fn about(&self, name: impl Into<String>) -> Self {
        Self {
            events: self.events.clone(),
            name: name.into(),
        }
    }

    pub(super) fn send(&self, event: BackupEvent) {
        if let Some(events) = &self.events {
            drop(events.send(BackupEvent {
                name: self.name.clone(),
                ..event
            }));
        }
    }

    pub fn tell(&self, message: impl Into<String>) {
        self.send(BackupEvent {
            message: message.into(),
            ..BackupEvent::default()
        });
    }

    pub fn fail(&self, failure: &Failure) {
        self.send(BackupEvent {
            error: failure.message.clone(),
            ..BackupEvent::default()
        });
    }

    pub fn end(&self, result: Result<(), Failure>) {
        self.send(BackupEvent {
            error: result
                .err()
                .map(|failure| failure.message)
                .unwrap_or_default(),
            is_end: true,
            ..BackupEvent::default()
        });
    }
}
