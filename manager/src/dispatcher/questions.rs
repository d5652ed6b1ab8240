//! Asks the agents with a session at this manager whether their nodes have an image.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shoal_proto::id::NodeId;
use shoal_proto::wire::manager_message::Message;
use shoal_proto::wire::{ImageAnswer, ImageQuestion};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::dispatcher::{Dispatcher, OUTBOUND, Outbound, message};

/// Time limit for the answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for further answers after the first node with the image has answered.
const GRACE: Duration = Duration::from_millis(100);
/// Number of nodes with the image after which no further answers are needed.
const ENOUGH: usize = 8;

/// The questions that wait for answers.
#[derive(Debug, Default)]
pub(crate) struct Questions {
    next: AtomicU64,
    open: Mutex<HashMap<u64, mpsc::Sender<(NodeId, bool)>>>,
}

/// An open question. Dropping the value closes it.
struct Open<'a> {
    id: u64,
    questions: &'a Questions,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.questions.lock().remove(&self.id);
    }
}

impl Questions {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, mpsc::Sender<(NodeId, bool)>>> {
        self.open.lock()
    }

    fn open(&self, answers: mpsc::Sender<(NodeId, bool)>) -> Open<'_> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(id, answers);
        Open {
            id,
            questions: self,
        }
    }

    /// Receives the answer of a node. Ignores late answers.
    pub(crate) fn answer(&self, node: NodeId, answer: &ImageAnswer) {
        if let Some(answers) = self.lock().get(&answer.question) {
            // The queue is as long as the list of the nodes that were asked.
            let _ = answers.try_send((node, answer.present));
        }
    }
}

impl Dispatcher {
    /// Returns nodes with a session at this manager that have an image. A node that answers becomes
    /// ready to send the image to other nodes.
    pub(crate) async fn image_holders(&self, image: &str) -> Vec<NodeId> {
        // An agent that reads slowly must not lose its session because of a question.
        let has_room = |outbound: &Outbound| outbound.capacity() > OUTBOUND / 2;
        let sessions: Vec<_> = {
            let sessions = self.sessions();
            let able = sessions.responsive();
            let able = able.filter(|session| session.description.exchanges_images);
            let queues = able.map(|session| session.outbound.clone());
            queues.filter(has_room).collect()
        };
        let (sender, mut answers) = mpsc::channel(sessions.len().max(1));
        let question = self.questions.open(sender);
        let mut missing = 0;
        for outbound in &sessions {
            let question = Message::Image(ImageQuestion {
                id: question.id,
                image: image.to_owned(),
            });
            if outbound.try_send(Ok(message(question))).is_ok() {
                missing += 1;
            }
        }

        let mut holders = Vec::new();
        let mut deadline = Instant::now() + ANSWER_TIMEOUT;
        while missing > 0 && holders.len() < ENOUGH {
            let Ok(Some((node, present))) = tokio::time::timeout_at(deadline, answers.recv()).await
            else {
                break;
            };
            missing -= 1;
            if present {
                holders.push(node);
                deadline = deadline.min(Instant::now() + GRACE);
            }
        }
        holders
    }
}
