//! The proxy's process: its start, its threads and its end.

pub(crate) mod confine;
mod control;

use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep};

use self::control::Control;
use crate::client::program_id;
use crate::protocol::{SOCKET_ENDING, path_of};
use crate::readiness;
use crate::server::Server;

pub(crate) const THREADS_VARIABLE: &str = "SHOAL_PROXY_THREADS";
/// Time between two looks for idle connections to tasks, and for the end of the process.
const TICK: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
#[error("cannot {step}: {cause}")]
struct StartError {
    step: &'static str,
    cause: io::Error,
}

fn failed_to(step: &'static str) -> impl FnOnce(io::Error) -> StartError {
    move |cause| StartError { step, cause }
}

/// Runs `shoal proxy`, and returns the exit code. The process must have only one thread.
pub fn main(arguments: &[OsString]) -> i32 {
    let folder = match arguments {
        [flag, folder] if flag == "--dir" => Path::new(folder),
        _ => {
            eprintln!("usage: shoal proxy --dir DIR (started by the daemon)");
            return 2;
        }
    };

    match run(folder) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("{error}");
            1
        }
    }
}

fn run(folder: &Path) -> Result<(), StartError> {
    let daemon = confine::detach().map_err(failed_to("detach from the daemon"))?;
    let files = confine::raise_file_limit().map_err(failed_to("raise the limit of open files"))?;
    let threads = thread_count().map_err(failed_to("choose the number of threads"))?;
    let program = std::fs::metadata("/proc/self/exe").map_err(failed_to("find the program"))?;
    let (listener, socket_file) = listen(folder).map_err(failed_to("open the control socket"))?;
    confine::drop_privileges().map_err(failed_to("drop the privileges"))?;

    let serve = || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let workers = (0..threads)
            .map(|_| start_worker())
            .collect::<Result<_, _>>()?;
        let server = Server::new(workers, files).map_err(io::Error::other)?;
        let control = Control::new(server, program_id(&program), runtime.handle().clone());
        let ended = runtime.block_on(supervise(Arc::new(control), daemon, listener, socket_file));
        runtime.shutdown_background();
        ended
    };
    serve().map_err(failed_to("serve"))
}

fn thread_count() -> io::Result<usize> {
    let Some(text) = std::env::var_os(THREADS_VARIABLE) else {
        return Ok(std::thread::available_parallelism()?.get());
    };

    let count = text
        .to_str()
        .and_then(|text| text.parse::<NonZeroUsize>().ok());
    let refusal = || {
        io::Error::other(format!(
            "{THREADS_VARIABLE} is {text:?}, not a number from 1"
        ))
    };
    count.map(NonZeroUsize::get).ok_or_else(refusal)
}

/// Returns the socket for later daemons, and a handle that tells whether its file still exists.
fn listen(folder: &Path) -> io::Result<(UnixListener, OwnedFd)> {
    let folder = File::open(folder)?;
    let path = path_of(&folder).join(format!("{}{SOCKET_ENDING}", std::process::id()));
    // An earlier process can have had the same id. If its file stays, binding fails.
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    let file = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    Ok((listener, file))
}

fn start_worker() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
}

/// Serves daemons until the process has nothing left to do.
async fn supervise(
    control: Arc<Control>,
    first: UnixStream,
    listener: UnixListener,
    socket_file: OwnedFd,
) -> io::Result<()> {
    let listener = tokio::net::UnixListener::from_std(listener)?;
    serve_daemon(&control, first)?;
    tokio::spawn(readiness::watch(Arc::clone(&control.server)));
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    while !control.is_finished() {
        tokio::select! {
            accepted = listener.accept() => {
                let served = accepted.and_then(|(daemon, _)| serve_daemon(&control, daemon.into_std()?));
                if served.is_err() {
                    // Descriptors or threads have run out. The daemon tries again.
                    sleep(TICK).await;
                }
            }
            _ = ticks.tick() => control.server.routing.load().sweep(Instant::now()),
        }

        // After somebody has emptied the exec root, no daemon could ever free the ports. Each
        // connected daemon has a thread with a reference to `control`.
        let is_deleted = || rustix::fs::fstat(&socket_file).is_ok_and(|file| file.st_nlink == 0);
        if Arc::strong_count(&control) == 1
            && !control.server.stopped.is_cancelled()
            && is_deleted()
        {
            let control = Arc::clone(&control);
            tokio::task::spawn_blocking(move || control.stop()).await??;
        }
    }

    // The daemon may still wait for the response to the request that has ended the process.
    sleep(TICK / 5).await;
    if let Some(log) = &*control.server.access_log.load() {
        log.flush();
    }
    Ok(())
}

fn serve_daemon(control: &Arc<Control>, daemon: UnixStream) -> io::Result<()> {
    daemon.set_nonblocking(false)?;
    let control = Arc::clone(control);
    let serve = move || {
        if let Err(error) = control.serve(&daemon)
            && error.kind() != io::ErrorKind::UnexpectedEof
        {
            // Not `eprintln`, which panics if the disk is full.
            let _ = writeln!(io::stderr(), "lost the connection to the daemon: {error}");
        }
    };
    std::thread::Builder::new().spawn(serve).map(drop)
}
