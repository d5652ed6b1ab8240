//! Entry point of the shim process.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use shoal_engine_sys::process;
use shoal_engine_sys::signal::ChildEvents;

use super::config::{
    BUNDLE_FILE, EXEC_FILE, ExecConfig, LogSink, SOCKET_FILE, SPEC_FILE, ShimConfig,
};
use super::freezer;
use super::protocol::{LOG_FAILURE, Response, RuntimeFailure, message};
use super::server::{Parts, Server, ServerOptions, Streams};
use super::warnings::{self, say};
use super::zygote::{self, ShimLaunch};
use crate::logs::Log;
use crate::logs::remote::Target;

/// Time for which the shim of an exec that has ended still accepts output, as containerd does. Without a reader,
/// `SIGPIPE` would end a server that the exec has started in the background, at its first message.
const BACKGROUND_OUTPUT: Duration = Duration::from_secs(10);

/// Runs a shim process and returns its exit code. `args` are the arguments after the word `shim`:
/// `run --dir D` for a container, `exec --dir D` for an exec, or `zygote` for the process that
/// other shims are forked from, or `freeze` for the [`freezer`]. Must be called before any thread exists.
pub fn main(args: &[OsString]) -> i32 {
    let launch = match args {
        [verb, rest @ ..] if verb == freezer::VERB => return freezer::main(rest),
        [verb, ..] if verb == "zygote" => detach().and_then(zygote::run),
        [verb, flag, dir] if flag == "--dir" && (verb == "run" || verb == "exec") => {
            detach().map(|control| {
                Some(ShimLaunch {
                    is_exec: verb == "exec",
                    dir: PathBuf::from(dir),
                    control,
                })
            })
        }
        _ => {
            eprintln!("usage: shoal shim run|exec --dir DIR (started by the daemon)");
            return 2;
        }
    };
    match launch.and_then(|launch| launch.map_or(Ok(true), serve)) {
        Ok(true) => 0,
        Ok(false) => 1,
        Err(error) => {
            say(&format!("the shim stopped because of an error: {error}"));
            1
        }
    }
}

/// Detaches from the parent process. Keeps file descriptor 0, which is the connection to the
/// daemon.
fn detach() -> io::Result<OwnedFd> {
    process::close_from(3)?;
    let control = process::take_stdin()?;
    rustix::process::chdir("/")?;
    // Containers start with this umask, as with runc.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    Ok(control)
}

/// Runs the shim until the process of the container or exec has exited. Returns false if the
/// creation failed.
fn serve(launch: ShimLaunch) -> io::Result<bool> {
    let ShimLaunch {
        is_exec,
        dir,
        control,
    } = launch;
    // `setsid` fails only for the leader of a process group, which needs no new session.
    let _ = rustix::process::setsid();
    process::become_subreaper()?;
    rustix::thread::set_name(c"shoal-shim")?;

    let verb: &[u8] = if is_exec { b"exec" } else { b"run" };
    // The title only helps people who read `ps`.
    let _ = process::set_title(&[
        b"shoal",
        b"shim",
        verb,
        b"--dir",
        dir.as_os_str().as_bytes(),
    ]);
    let parts = if is_exec {
        exec_parts(&dir)
    } else {
        container_parts(&dir)
    };
    let parts = match parts {
        Ok(parts) => parts,
        Err(failure) => {
            let mut control = UnixStream::from(control);
            control.write_all(&message(&Response::Failed(failure)))?;
            return Ok(false);
        }
    };

    let mut server = Server::new(parts, control)?;
    if !server.create() {
        return Ok(false);
    }
    server.run()?;
    if is_exec {
        server.into_streams().discard_output(BACKGROUND_OUTPUT);
    }
    Ok(true)
}

fn container_parts(dir: &Path) -> Result<Parts, RuntimeFailure> {
    let failed = |error: io::Error| {
        RuntimeFailure::other(format!("cannot prepare a shim in {dir:?}: {error}"))
    };

    warnings::prepare(dir);
    let config: ShimConfig = read_json(&dir.join(BUNDLE_FILE)).map_err(failed)?;
    let streams = container_streams(dir, &config).map_err(failed)?;
    let log = Log::open(&config.log).map_err(|error| log_failure(&config.log, &error))?;
    let listener = listen(dir).map_err(failed)?;
    let children = ChildEvents::open().map_err(failed)?;

    Ok(Parts {
        dir: dir.to_owned(),
        runtime: crate::for_container(dir, &config),
        options: ServerOptions {
            is_exec: false,
            patient: config.serves_client,
            ends_with_clients: config.serves_client,
            stdin_once: config.stdin_once,
            terminal: config.terminal,
            console_size: config.console_size,
        },
        children,
        listener,
        streams,
        log,
    })
}

fn container_streams(dir: &Path, config: &ShimConfig) -> io::Result<Streams> {
    if config.terminal {
        return Streams::terminal_in(dir);
    }
    Streams::pipes(config.open_stdin, on_host(config, owner(dir)?)?)
}

fn log_failure(sink: &LogSink, error: &io::Error) -> RuntimeFailure {
    let what = match sink {
        LogSink::Syslog { settings, .. } => match &settings.target {
            Target::Unix(_) => "Unix syslog delivery error".to_owned(),
            target => dial(target),
        },
        LogSink::Gelf { settings, .. } => dial(&settings.target),
        LogSink::Fluentd { settings, .. } => dial(&settings.target),
        LogSink::Journald { .. } => "cannot reach the journal".to_owned(),
        _ => "cannot open the log".to_owned(),
    };
    RuntimeFailure::other(format!("{LOG_FAILURE}: {what}: {error}"))
}

/// Names an attempt to connect in dockerd's words.
fn dial(target: &Target) -> String {
    match target {
        Target::Unix(paths) => {
            let paths = Vec::from_iter(paths.iter().map(|path| path.to_string_lossy()));
            format!("dial unix {}", paths.join(", "))
        }
        Target::Udp(address) => format!("dial udp {address}"),
        Target::Tcp(address) => format!("dial tcp {address}"),
    }
}

fn exec_parts(dir: &Path) -> Result<Parts, RuntimeFailure> {
    let failed = |error: io::Error| {
        RuntimeFailure::other(format!("cannot prepare an exec in {dir:?}: {error}"))
    };

    let config: ExecConfig = read_json(&dir.join(EXEC_FILE)).map_err(failed)?;
    let container: ShimConfig =
        read_json(&config.container_dir.join(BUNDLE_FILE)).map_err(failed)?;
    let streams = exec_streams(dir, &config, &container).map_err(failed)?;
    let listener = listen(dir).map_err(failed)?;
    let children = ChildEvents::open().map_err(failed)?;

    Ok(Parts {
        dir: dir.to_owned(),
        runtime: crate::for_exec(dir, &config, &container),
        options: ServerOptions {
            is_exec: true,
            patient: true,
            ends_with_clients: false,
            stdin_once: true,
            terminal: has_terminal(&config),
            console_size: config.console_size,
        },
        children,
        listener,
        streams,
        log: None,
    })
}

fn exec_streams(dir: &Path, config: &ExecConfig, container: &ShimConfig) -> io::Result<Streams> {
    if has_terminal(config) {
        return Streams::terminal_in(dir);
    }
    let user = config.process.user();
    let owner = on_host(container, (user.uid(), user.gid()))?;
    Streams::pipes(config.open_stdin, owner)
}

fn has_terminal(config: &ExecConfig) -> bool {
    config.process.terminal() == Some(true)
}

/// Translates the container's user id and group id to those on the host.
fn on_host(container: &ShimConfig, owner: (u32, u32)) -> io::Result<(u32, u32)> {
    let Some(map) = &container.id_map else {
        return Ok(owner);
    };
    map.owner_on_host(owner).ok_or_else(|| {
        io::Error::other(format!(
            "user {}:{} has no mapping in the container's user namespace",
            owner.0, owner.1
        ))
    })
}

/// Returns the user and group of the container's process.
fn owner(dir: &Path) -> io::Result<(u32, u32)> {
    #[derive(serde::Deserialize)]
    struct SpecPart {
        process: ProcessPart,
    }
    #[derive(serde::Deserialize)]
    struct ProcessPart {
        user: UserPart,
    }
    #[derive(serde::Deserialize)]
    struct UserPart {
        uid: u32,
        gid: u32,
    }
    let spec: SpecPart = read_json(&dir.join(SPEC_FILE))?;
    Ok((spec.process.user.uid, spec.process.user.gid))
}

/// Binds the shim's socket through a file descriptor of the directory, because the directory's path
/// may be longer than a Unix socket address can hold.
fn listen(dir: &Path) -> io::Result<UnixListener> {
    let handle = std::fs::File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", handle.as_raw_fd());
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    let bytes = std::fs::read(path)?;
    serde_json::from_slice(&bytes).map_err(io::Error::from)
}
