//! A thread for one kind of long computation: plans, large entries, or assignments.
//!
//! The C library reuses freed memory only for threads that share its heap. In a pool, each thread would keep the memory
//! of the largest plan, and new versions of tasks would not fill the gaps that old ones leave.

use std::io;
use std::sync::mpsc;

use shoal_kit::blocking;
use tokio::sync::oneshot;

type Work = Box<dyn FnOnce() + Send>;

/// The thread starts with its first work, and ends with this value.
#[derive(Debug, Default)]
pub(crate) struct WorkThread(Option<mpsc::Sender<Work>>);

fn start() -> io::Result<mpsc::Sender<Work>> {
    let (sender, queue) = mpsc::channel::<Work>();
    let thread = std::thread::Builder::new().name("manager-work".to_owned());
    thread.spawn(move || queue.into_iter().for_each(|work| work()))?;
    Ok(sender)
}

impl WorkThread {
    /// Fails if this work or an earlier one has panicked.
    pub(crate) async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if blocking::is_simulated() {
            return blocking::run(work).await.map_err(io::Error::other);
        }

        let queue = match &self.0 {
            Some(queue) => queue,
            None => self.0.insert(start()?),
        };
        let (done, result) = oneshot::channel();
        drop(queue.send(Box::new(move || drop(done.send(work())))));
        result
            .await
            .map_err(|_| io::Error::other("the work has panicked; the log has the details"))
    }
}
