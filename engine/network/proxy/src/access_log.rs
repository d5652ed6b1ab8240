//! The access log: one line of JSON for each request, written by a thread of its own.
//!
//! The process cannot open or rename files, so the daemon sends two open ones. A full log is copied
//! to the older file and then emptied.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use http::Version;
use http::header::USER_AGENT;
use http::request::Parts;
use serde::Serialize;
use shoal_proto::id::TaskId;
use shoal_proto::network::requests::Outcome;
use tokio::time::Instant;

use crate::limits;
use crate::meter::micros;
use crate::request::decision::{Origin, authority};
use crate::request::rewrite::FORWARDED_FOR;

/// The status for a request whose client has left before the answer, as in nginx.
const CLIENT_LEFT: u16 = 499;
/// Lines in one write.
const BATCH: usize = 256;
/// Time for which an ending process waits for the disk.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The query is left out, because it often contains tokens.
#[derive(Serialize)]
pub(crate) struct Line {
    time: String,
    client: IpAddr,
    /// The addresses that a trusted proxy has named; `None` for other clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    forwarded_for: Option<String>,
    scheme: &'static str,
    protocol: &'static str,
    method: String,
    host: String,
    path: String,
    user_agent: String,
    pub(crate) status: u16,
    /// `None` if the request has not been admitted to a service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outcome: Option<Outcome>,
    /// Length of the body that the task has sent.
    pub(crate) bytes: u64,
    /// Time until the end of the answer.
    duration_us: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) service: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) task: Option<TaskId>,
    #[serde(skip)]
    arrived: Instant,
}

impl Line {
    pub(crate) fn new(head: &Parts, origin: Origin, arrived: Instant) -> Box<Self> {
        let claim = head
            .headers
            .get(FORWARDED_FOR)
            .filter(|_| origin.is_trusted);
        let agent = head.headers.get(USER_AGENT);
        Box::new(Self {
            time: format!("{:.3}", jiff::Timestamp::now()),
            client: origin.address,
            forwarded_for: claim.map(|addresses| printable(addresses.as_bytes())),
            scheme: if origin.has_tls { "https" } else { "http" },
            protocol: match head.version {
                Version::HTTP_2 => "HTTP/2",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            method: printable(head.method.as_str().as_bytes()),
            host: printable(authority(head).unwrap_or("").as_bytes()),
            path: printable(head.uri.path().as_bytes()),
            user_agent: printable(agent.map_or(&[], |agent| agent.as_bytes())),
            status: CLIENT_LEFT,
            outcome: None,
            bytes: 0,
            duration_us: 0,
            service: None,
            task: None,
            arrived,
        })
    }
}

/// Cuts a client's text, and escapes the bytes that JSON would pass on to a terminal.
fn printable(text: &[u8]) -> String {
    let mut printable = String::new();
    for &byte in text.iter().take(limits::ACCESS_LOG_TEXT_BYTES) {
        match byte {
            b' '..=b'~' => printable.push(byte.into()),
            _ => printable.push_str(&format!("%{byte:02X}")),
        }
    }
    printable
}

enum Job {
    Write(Box<Line>),
    /// The sender is dropped when all earlier lines are written.
    Flush(SyncSender<()>),
}

pub(crate) struct AccessLog {
    queue: SyncSender<Job>,
    dropped: Arc<AtomicU64>,
}

/// Both are open for appending, and `current` also for reading.
pub(crate) struct Files {
    pub(crate) current: File,
    pub(crate) older: File,
    pub(crate) limit_bytes: u64,
}

impl AccessLog {
    pub(crate) fn start(files: Files) -> io::Result<Self> {
        let (queue, jobs) = sync_channel(limits::ACCESS_LOG_QUEUE);
        let dropped = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&dropped);
        std::thread::Builder::new().spawn(move || files.serve(&jobs, &counter))?;
        Ok(Self { queue, dropped })
    }

    pub(crate) fn write(&self, mut line: Box<Line>) {
        line.duration_us = micros(line.arrived.elapsed());
        if self.queue.try_send(Job::Write(line)).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn flush(&self) {
        let (done, wait) = sync_channel(0);
        if self.queue.try_send(Job::Flush(done)).is_ok() {
            let _ = wait.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl Files {
    fn serve(&self, jobs: &Receiver<Job>, dropped: &AtomicU64) {
        let mut is_failing = false;
        while let Ok(first) = jobs.recv() {
            let mut lines = Vec::new();
            let mut waiting = Vec::new();
            for job in std::iter::once(first).chain(jobs.try_iter().take(BATCH)) {
                match job {
                    Job::Write(line) => lines.push(line),
                    Job::Flush(done) => waiting.push(done),
                }
            }

            let missing = dropped.swap(0, Relaxed);
            let written = self.append(&lines, missing);
            if let Err(error) = &written {
                dropped.fetch_add(missing + lines.len() as u64, Relaxed);
                if !is_failing {
                    // Not `eprintln`, which panics if the disk is full.
                    let _ = writeln!(io::stderr(), "cannot write the access log: {error}");
                }
            }
            is_failing = written.is_err();
        }
    }

    fn append(&self, lines: &[Box<Line>], missing: u64) -> io::Result<()> {
        let mut text = Vec::new();
        if missing > 0 {
            writeln!(text, r#"{{"dropped_lines":{missing}}}"#)?;
        }
        for line in lines {
            serde_json::to_writer(&mut text, line)?;
            text.push(b'\n');
        }

        // A retired process writes to the same files.
        self.current.lock()?;
        let written = self
            .make_room(text.len())
            .and_then(|()| (&self.current).write_all(&text));
        self.current.unlock()?;
        written
    }

    fn make_room(&self, length: usize) -> io::Result<()> {
        if self.current.metadata()?.len() + length as u64 <= self.limit_bytes {
            return Ok(());
        }

        self.older.set_len(0)?;
        (&self.current).rewind()?;
        io::copy(&mut &self.current, &mut &self.older)?;
        self.current.set_len(0)
    }
}
