//! Carries out the daemon's requests, and decides when the process ends.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::access_log::{AccessLog, Files};
use crate::limits;
use crate::protocol::{Hello, Request, Response, Role, VERSION, receive, send, socket_id};
use crate::server::Server;
use crate::server::listener::Listener;
use crate::table::Table;

/// Its methods block, so they run on threads of their own.
pub(super) struct Control {
    pub(super) server: Arc<Server>,
    program: String,
    /// The runtime that accepts connections.
    runtime: Handle,
    listeners: Mutex<Vec<Listener>>,
    retired: OnceLock<Instant>,
}

impl Control {
    pub(super) fn new(server: Arc<Server>, program: String, runtime: Handle) -> Self {
        Self {
            server,
            program,
            runtime,
            listeners: Mutex::default(),
            retired: OnceLock::new(),
        }
    }

    /// Answers a daemon until it closes the connection.
    pub(super) fn serve(&self, daemon: &UnixStream) -> io::Result<()> {
        loop {
            let (request, descriptors) = receive(daemon)?;
            let mut attached = Vec::new();
            let response = match request {
                Request::Hello => Response::Hello(self.hello(&mut attached)?),
                Request::Counts => Response::Counts(self.server.counts()),
                Request::Keys => Response::Keys(self.server.keys()),
                Request::Standing(standing) => {
                    Response::Notice(self.server.readiness.note(standing, Instant::now()))
                }
                change => Response::Done(self.change(change, descriptors)?),
            };
            send(
                daemon,
                &response,
                &Vec::from_iter(attached.iter().map(AsFd::as_fd)),
            )?;
        }
    }

    fn hello(&self, attached: &mut Vec<OwnedFd>) -> io::Result<Hello> {
        let listeners = self.listeners.lock();
        for listener in listeners.iter() {
            attached.push(listener.socket.try_clone()?.into());
        }
        Ok(Hello {
            version: VERSION,
            program: self.program.clone(),
            is_retired: self.retired.get().is_some(),
            works_alone: true,
            listeners: listeners.iter().map(|listener| listener.role).collect(),
        })
    }

    /// Returns a message for each part that is unusable.
    fn change(&self, request: Request, descriptors: Vec<OwnedFd>) -> io::Result<Vec<String>> {
        match request {
            Request::Table(table) => {
                return Ok(Vec::from_iter(
                    self.server.set_table(Arc::unwrap_or_clone(table)),
                ));
            }
            Request::Certificates(records) => {
                return Ok(self.server.certificates.replace(&records));
            }
            Request::Listen(roles) => self.listen(roles, descriptors)?,
            Request::AccessLog => self.open_access_log(descriptors)?,
            Request::Retire => self.retire()?,
            Request::Stop => self.stop()?,
            Request::Hello | Request::Counts | Request::Keys | Request::Standing(_) => {}
        }
        Ok(Vec::new())
    }

    fn listen(&self, roles: Vec<Role>, sockets: Vec<OwnedFd>) -> io::Result<()> {
        if roles.len() != sockets.len() {
            return Err(io::Error::other("a listening socket did not arrive"));
        }

        let mut listeners = self.listeners.lock();
        let mut wanted = Vec::new();
        for (role, socket) in roles.into_iter().zip(sockets) {
            let id = socket_id(&socket)?;
            wanted.push(id);
            let is_same = |one: &Listener| socket_id(&one.socket).is_ok_and(|own| own == id);
            if !listeners.iter().any(is_same) {
                let _inside = self.runtime.enter();
                listeners.push(Listener::start(&self.server, role, socket.into())?);
            }
        }

        let is_unwanted =
            |one: &mut Listener| !socket_id(&one.socket).is_ok_and(|id| wanted.contains(&id));
        for listener in listeners.extract_if(.., is_unwanted) {
            self.runtime.block_on(listener.close());
        }
        Ok(())
    }

    fn open_access_log(&self, descriptors: Vec<OwnedFd>) -> io::Result<()> {
        let files = <[OwnedFd; 2]>::try_from(descriptors);
        let [current, older] = files.map_err(|_| io::Error::other("a log file did not arrive"))?;
        let log = AccessLog::start(Files {
            current: current.into(),
            older: older.into(),
            limit_bytes: limits::ACCESS_LOG_BYTES,
        })?;
        self.server.access_log.store(Some(Arc::new(log)));
        Ok(())
    }

    fn retire(&self) -> io::Result<()> {
        self.listen(Vec::new(), Vec::new())?;
        self.retired.get_or_init(Instant::now);
        Ok(())
    }

    pub(super) fn stop(&self) -> io::Result<()> {
        self.retire()?;
        if !self.server.readiness.is_shutting_down() {
            self.server.set_table(Table::default());
            self.server.certificates.replace(&[]);
        }
        self.server.stopped.cancel();
        Ok(())
    }

    pub(super) fn is_finished(&self) -> bool {
        let is_over = |retired: &Instant| retired.elapsed() >= limits::RETIREMENT;
        let retired = self.retired.get();
        retired.is_some_and(|retired| is_over(retired) || !self.server.has_connections())
    }
}
