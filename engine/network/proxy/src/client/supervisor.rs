//! Brings the processes of a node to the wanted state. All calls block.

use std::fs::{DirBuilder, File};
use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::network::requests::NodeCounts;
use shoal_proto::network::route::CertificateRecord;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::link::Link;
use super::ports::{self, Listeners};
use super::{Options, program_id};
use crate::limits;
use crate::protocol::{
    Request, Response, Role, SOCKET_ENDING, Standing, VERSION, path_of, socket_id,
};
use crate::table::{Keys, Table, Wanted};

/// Has the id of the process that accepts connections, for people and scripts.
const PID_FILE: &str = "proxy.pid";
const OWN_LOG: &str = "proxy.log";
const ACCESS_LOGS: [&str; 2] = ["access.log", "access.log.1"];
/// Time for which `stop` waits for the end of a process. One without open requests needs less.
const STOP_WAIT: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("cannot look for a running proxy in {}: {cause}", folder.display())]
    Search { folder: PathBuf, cause: io::Error },
    #[error("cannot start the proxy: {0}")]
    Start(io::Error),
    #[error("the proxy does not answer ({cause}), see {}", log.display())]
    Lost { log: PathBuf, cause: io::Error },
    /// Everything else has taken effect.
    #[error("{}", .0.join("; "))]
    Partly(Vec<String>),
}

#[derive(Debug)]
pub(super) struct Supervisor {
    options: Options,
    /// Opened early, because an upgrade may delete its file.
    program: io::Result<File>,
    crashed: Arc<Notify>,
    /// Whether the processes of earlier daemons are known.
    has_searched: bool,
    /// Goes out with each table, so a new process learns of it, and a new daemon takes it back.
    is_shutting_down: bool,
    listeners: Listeners,
    current: Option<Current>,
    former: Vec<Former>,
}

/// The process of this program, with the parts that it has confirmed. `None` is a part not yet sent.
#[derive(Debug)]
struct Current {
    link: Link,
    table: Option<Confirmed<Arc<Table>>>,
    certificates: Option<Confirmed<Vec<Arc<CertificateRecord>>>>,
    listeners: Option<Vec<(Role, u64)>>,
    has_access_log: bool,
}

#[derive(Debug)]
struct Confirmed<T> {
    value: T,
    refusals: Vec<String>,
}

/// A process that is retired, or will be as soon as its successor serves.
#[derive(Debug)]
struct Former {
    link: Link,
    is_retired: bool,
    /// Whether the process understands this release's tables, standings and questions for keys.
    reads_tables: bool,
    table: Option<Arc<Table>>,
}

impl Supervisor {
    pub(super) fn new(options: Options, crashed: Arc<Notify>) -> Self {
        Self {
            program: File::open(&options.program),
            options,
            crashed,
            has_searched: false,
            is_shutting_down: false,
            listeners: Listeners::new(),
            current: None,
            former: Vec::new(),
        }
    }

    pub(super) fn apply(&mut self, mut wanted: Wanted) -> Result<(), Error> {
        self.observe()?;
        let mut refusals = ports::adjust(&mut self.listeners, &wanted);
        let table = Arc::new(std::mem::take(&mut wanted.table));

        let standing = Standing {
            is_current: wanted.is_current,
            is_shutting_down: self.is_shutting_down,
        };

        // The process of another program may have keys that its successor would not get.
        let was_running = self.current.is_some();
        let keeps_former =
            table.lacks_keys && !was_running && self.former.iter().any(|one| !one.is_retired);
        let mut updated = match keeps_former {
            true => Ok(Vec::new()),
            false => self.update(&table, &wanted.certificates, standing),
        };
        if updated.is_err() && was_running {
            updated = self.update(&table, &wanted.certificates, standing);
        }

        // If the new program does not start, the old one goes on serving.
        let has_successor = updated.is_ok() && !keeps_former;
        for former in &mut self.former {
            if former.follow(&table, standing, has_successor).is_err() {
                former.link.kill();
            }
        }

        refusals.extend(updated?);
        match refusals.is_empty() {
            true => Ok(()),
            false => Err(Error::Partly(refusals)),
        }
    }

    /// Returns the time that balancers need to notice the shutdown.
    pub(super) fn announce_shutdown(&mut self) -> Result<Duration, Error> {
        self.is_shutting_down = true;
        self.observe()?;
        let standing = Standing {
            is_current: false,
            is_shutting_down: true,
        };

        // A process that does not answer is killed, which fails the check, too.
        let tell = |link: &Link| link.tell(standing).inspect_err(|_| link.kill()).ok();
        let notices = self.serving_links().filter_map(tell);
        Ok(notices.max().unwrap_or_default())
    }

    pub(super) fn keys(&mut self) -> Result<Keys, Error> {
        self.observe()?;
        let Some(link) = self.serving_links().next() else {
            return Ok(Keys::default());
        };

        let cause = match link.ask(&Request::Keys, &[]) {
            Ok((Response::Keys(keys), _)) => return Ok(keys),
            Ok(_) => io::ErrorKind::InvalidData.into(),
            Err(cause) => cause,
        };
        link.kill();
        let log = self.own_log();
        Err(Error::Lost { log, cause })
    }

    /// Returns the processes that accept connections and understand this release.
    fn serving_links(&self) -> impl Iterator<Item = &Link> {
        let former = self.former.iter();
        let former = former.filter(|former| former.reads_tables && !former.is_retired);
        let current = self.current.iter().map(|current| &current.link);
        current.chain(former.map(|former| &former.link))
    }

    pub(super) fn stop(&mut self) -> Result<(), Error> {
        self.observe()?;
        self.listeners.clear();
        let current = self.current.take().map(|current| current.link);
        let former = self.former.drain(..).map(|former| former.link);
        let links = Vec::from_iter(current.into_iter().chain(former));
        if links.is_empty() {
            return Ok(());
        }

        for link in &links {
            link.set_needed(false);
            if link.change(&Request::Stop, &[]).is_err() {
                link.kill();
            }
        }

        // The end of the machine would cut the open requests.
        let patience = match self.is_shutting_down {
            true => limits::SHUTDOWN_REQUESTS,
            false => STOP_WAIT,
        };
        let began = Instant::now();
        for link in &links {
            link.await_end(patience.saturating_sub(began.elapsed()));
            // Without a table, the process needs no daemon any more.
            self.remove_socket(link);
        }
        self.remove(PID_FILE);
        Ok(())
    }

    pub(super) fn counts(&mut self) -> Result<NodeCounts, Error> {
        self.observe()?;
        let Some(current) = &self.current else {
            return Ok(NodeCounts::default());
        };

        match current.link.ask(&Request::Counts, &[]) {
            Ok((Response::Counts(counts), _)) => Ok(counts),
            Ok(_) => Err(self.give_up(io::ErrorKind::InvalidData.into())),
            Err(cause) => Err(self.give_up(cause)),
        }
    }

    pub(super) fn hop_listener(&mut self) -> Option<Arc<TcpListener>> {
        // The next `apply` meets the same error, and reports it.
        self.observe().ok()?;
        self.listeners.get(&Role::Hop).cloned()
    }

    /// Finds the processes of earlier daemons, and forgets those that have ended.
    fn observe(&mut self) -> Result<(), Error> {
        if !self.has_searched {
            self.search().map_err(|cause| Error::Search {
                folder: self.options.folder.clone(),
                cause,
            })?;
            self.has_searched = true;
        }

        if let Some(ended) = self.current.take_if(|current| current.link.has_ended()) {
            tracing::warn!(log = %self.own_log().display(), "the proxy has ended unexpectedly");
            self.remove(PID_FILE);
            self.remove_socket(&ended.link);
        }
        for ended in Vec::from_iter(self.former.extract_if(.., |former| former.link.has_ended())) {
            self.remove_socket(&ended.link);
        }
        Ok(())
    }

    fn search(&mut self) -> io::Result<()> {
        let folder = match File::open(&self.options.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other?,
        };

        self.current = None;
        self.former.clear();
        for entry in std::fs::read_dir(path_of(&folder))? {
            let path = entry?.path();
            if !path.to_string_lossy().ends_with(SOCKET_ENDING) {
                continue;
            }

            match Link::connect(&path, &self.crashed) {
                Ok(link) => self.adopt(link),
                Err(error) if is_gone(&error) => std::fs::remove_file(path)?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn adopt(&mut self, link: Link) {
        let Ok((hello, listeners)) = link.hello() else {
            link.kill();
            return self.remove_socket(&link);
        };
        for (role, listener) in listeners {
            self.listeners.entry(role).or_insert(Arc::new(listener));
        }

        let own = self
            .program
            .as_ref()
            .ok()
            .and_then(|program| program.metadata().ok());
        let is_own = own.is_some_and(|own| program_id(&own) == hello.program);
        link.set_needed(!hello.is_retired);
        if is_own && !hello.is_retired && self.current.is_none() {
            self.current = Some(Current::new(link));
        } else {
            self.former.push(Former {
                link,
                is_retired: hello.is_retired,
                reads_tables: hello.version == VERSION && hello.works_alone,
                table: None,
            });
        }
    }

    /// Starts the process if none runs, and sends it the parts that differ. Returns its refusals.
    fn update(
        &mut self,
        table: &Arc<Table>,
        certificates: &[Arc<CertificateRecord>],
        standing: Standing,
    ) -> Result<Vec<String>, Error> {
        let current = match self.current.take() {
            Some(current) => current,
            None => Current::new(self.start().map_err(Error::Start)?),
        };
        let current = self.current.insert(current);

        let mut refusals = Vec::new();
        let mut access_log = None;
        if table.settings.has_access_log && !current.has_access_log {
            let [newer, older] = ACCESS_LOGS.map(|name| open_log(&self.options.log_folder, name));
            match newer.and_then(|newer| Ok([newer, older?])) {
                Ok(files) => access_log = Some(files),
                Err(error) => refusals.push(format!("cannot open the access log: {error}")),
            }
        }

        let is_first = current.table.is_none();
        let pid = format!("{}\n", current.link.pid.as_raw_nonzero());
        match current.send(table, certificates, standing, access_log, &self.listeners) {
            Ok(()) => refusals.extend(current.refusals()),
            Err(cause) => return Err(self.give_up(cause)),
        }

        if is_first && let Err(error) = std::fs::write(self.options.folder.join(PID_FILE), pid) {
            refusals.push(format!("cannot write {PID_FILE}: {error}"));
        }
        Ok(refusals)
    }

    fn start(&self) -> io::Result<Link> {
        let program = self.program.as_ref().map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("{}: {error}", self.options.program.display()),
            )
        })?;
        create_folder(&self.options.folder)?;
        let log = open_log(&self.options.log_folder, OWN_LOG)?;
        if log.metadata()?.len() > limits::OWN_LOG_BYTES {
            log.set_len(0)?;
        }

        Link::start(program, &self.options.folder, log, &self.crashed)
    }

    /// Kills the current process after a failed request, so that the next update starts another.
    fn give_up(&mut self, cause: io::Error) -> Error {
        if let Some(current) = self.current.take() {
            current.link.kill();
            self.remove_socket(&current.link);
        }
        let log = self.own_log();
        Error::Lost { log, cause }
    }

    fn own_log(&self) -> PathBuf {
        self.options.log_folder.join(OWN_LOG)
    }

    fn remove_socket(&self, link: &Link) {
        self.remove(&format!("{}{SOCKET_ENDING}", link.pid.as_raw_nonzero()));
    }

    fn remove(&self, name: &str) {
        // A file that stays does no harm, and the next daemon tries again.
        let _ = std::fs::remove_file(self.options.folder.join(name));
    }
}

impl Current {
    fn new(link: Link) -> Self {
        Self {
            link,
            table: None,
            certificates: None,
            listeners: None,
            has_access_log: false,
        }
    }

    /// The listeners come last, so that a new process knows all routes at its first connection.
    fn send(
        &mut self,
        table: &Arc<Table>,
        certificates: &[Arc<CertificateRecord>],
        standing: Standing,
        access_log: Option<[File; 2]>,
        listeners: &Listeners,
    ) -> io::Result<()> {
        // First, so that a new process does not take its table for a stale one.
        self.link.tell(standing)?;
        if let Some([current, older]) = access_log {
            self.link
                .change(&Request::AccessLog, &[current.as_fd(), older.as_fd()])?;
            self.has_access_log = true;
        }

        let sent = self.certificates.as_ref();
        if !table.lacks_keys && sent.is_none_or(|sent| sent.value != certificates) {
            let value = certificates.to_vec();
            let refusals = self
                .link
                .change(&Request::Certificates(value.clone()), &[])?;
            self.certificates = Some(Confirmed { value, refusals });
        }

        if self.table.as_ref().is_none_or(|sent| sent.value != *table) {
            let value = Arc::clone(table);
            let refusals = self.link.change(&Request::Table(Arc::clone(table)), &[])?;
            self.table = Some(Confirmed { value, refusals });
        }

        let ids = listeners
            .iter()
            .map(|(role, socket)| Ok((*role, socket_id(socket)?)));
        let ids = Some(ids.collect::<io::Result<_>>()?);
        if self.listeners != ids {
            let sockets = Vec::from_iter(listeners.values().map(AsFd::as_fd));
            self.link.change(
                &Request::Listen(listeners.keys().copied().collect()),
                &sockets,
            )?;
            self.listeners = ids;
        }

        // Only now, or a program that cannot start would be started again without a pause.
        self.link.set_needed(true);
        Ok(())
    }

    fn refusals(&self) -> impl Iterator<Item = String> {
        let of_table = self.table.iter().flat_map(|sent| &sent.refusals);
        let of_certificates = self.certificates.iter().flat_map(|sent| &sent.refusals);
        of_table.chain(of_certificates).cloned()
    }
}

impl Former {
    fn follow(
        &mut self,
        table: &Arc<Table>,
        standing: Standing,
        has_successor: bool,
    ) -> io::Result<()> {
        if has_successor && !self.is_retired {
            self.link.set_needed(false);
            self.link.change(&Request::Retire, &[])?;
            self.is_retired = true;
        }

        if self.reads_tables {
            self.link.tell(standing)?;
        } else if table.lacks_keys {
            // The process's own table is no older than a stored one.
            return Ok(());
        }

        let is_changed = self.table.as_ref().is_some_and(|sent| sent != table);
        if self.reads_tables && (is_changed || self.table.is_none()) {
            self.link.change(&Request::Table(Arc::clone(table)), &[])?;
        } else if is_changed && self.is_retired {
            // The process cannot learn of the change, and must not route by a stale table.
            self.link.change(&Request::Stop, &[])?;
        }
        self.table = Some(Arc::clone(table));
        Ok(())
    }
}

/// Returns whether the error says that no process is behind a control socket.
fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ConnectionRefused
        || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

fn create_folder(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

fn open_log(folder: &Path, name: &str) -> io::Result<File> {
    create_folder(folder)?;
    let mut options = File::options();
    options.create(true).read(true).append(true).mode(0o600);
    options.open(folder.join(name))
}
