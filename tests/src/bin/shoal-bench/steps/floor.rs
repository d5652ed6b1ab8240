//! Measures the system calls that each step of a container start needs, without any other work.
//! No implementation can be faster than that.
//!
//! The measurements run in a separate process (`shoal-bench floor`) with a single thread, because
//! only such a process may fork and change its namespaces.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use anyhow::{Context, ensure};
use nix::sched::CloneFlags;
use rustix::fs::{CWD, FileType, Mode};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use shoal_engine_sys::netlink::{Family, NetlinkSocket, address, link};
use shoal_engine_sys::process::{self, Fork, SingleThread};
use shoal_tests::command::run;
use shoal_tests::wait::now;

use crate::figures::{median, seconds};

const ROUNDS: usize = 40;

/// Runs the measurements in a separate process and returns the times in seconds by name.
pub(super) fn ask() -> anyhow::Result<BTreeMap<String, f64>> {
    let program = std::env::current_exe()?;
    let told = run(&program.to_string_lossy(), &["floor"])?.ok()?;
    let lines = told.lines().map(|line| {
        let (name, value) = line.split_once(' ').context("no value")?;
        Ok((name.to_owned(), value.parse()?))
    });
    lines.collect()
}

/// Entry point of the separate process. Prints a line with name and time for each measurement.
pub(crate) fn main() -> anyhow::Result<()> {
    let scratch = std::env::temp_dir().join(format!("shoal-floor-{}", std::process::id()));
    std::fs::create_dir_all(&scratch)?;
    let measured = furnish(&scratch).and_then(|()| measure(&scratch));
    std::fs::remove_dir_all(&scratch)?;
    for (name, took) in measured? {
        println!("{name} {took}");
    }
    Ok(())
}

/// Creates the folders and files of a minimal root file system.
fn furnish(scratch: &Path) -> anyhow::Result<()> {
    for name in ["lower", "upper", "work", "root"] {
        std::fs::create_dir(scratch.join(name))?;
    }
    for name in ["proc", "sys", "dev", "etc", "old"] {
        std::fs::create_dir(scratch.join("lower").join(name))?;
    }
    for name in FILES {
        std::fs::write(scratch.join("lower/etc").join(name), "")?;
    }
    Ok(())
}

fn measure(scratch: &Path) -> anyhow::Result<Vec<(&'static str, f64)>> {
    let isolated = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC;
    let none = CloneFlags::empty();
    let unshare = || timed(&|| Ok(nix::sched::unshare(CloneFlags::CLONE_NEWNET)?));
    let floors: [(&str, &dyn Fn() -> anyhow::Result<f64>); 9] = [
        ("namespace", &|| in_child(none, &unshare)),
        ("files", &|| files(scratch)),
        ("network", &|| in_child(CloneFlags::CLONE_NEWNET, &network)),
        ("fork", &|| born(none)),
        ("clone", &|| born(isolated)),
        ("cgroup", &cgroup),
        ("mounts", &|| {
            in_child(isolated, &|| timed(&|| mounts(scratch)))
        }),
        ("execute", &execute),
        ("write", &|| timed(&|| write(scratch))),
    ];
    let mut all = Vec::new();
    for (name, floor) in floors {
        let rounds = (0..ROUNDS).map(|_| floor()).collect::<Result<Vec<_>, _>>();
        all.push((
            name,
            median(rounds.with_context(|| format!("cannot measure {name}"))?),
        ));
    }
    Ok(all)
}

fn timed(work: &dyn Fn() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let begin = now();
    work()?;
    Ok(seconds(begin.elapsed()))
}

/// Runs `work` in a child process in new namespaces and returns the result.
fn in_child(namespaces: CloneFlags, work: &dyn Fn() -> anyhow::Result<f64>) -> anyhow::Result<f64> {
    let (mut hears, says) = pipe()?;
    let Fork::Parent(pid) = SingleThread::prove()?.fork_into(namespaces.bits().cast_unsigned())?
    else {
        let told = match work() {
            Ok(took) => took.to_string(),
            Err(error) => format!("{error:#}"),
        };
        let _ = File::from(says).write_all(told.as_bytes());
        process::exit_now(0);
    };
    drop(says);
    let mut told = String::new();
    hears.read_to_string(&mut told)?;
    process::wait_for(pid)?;
    told.parse().map_err(|_| anyhow::anyhow!(told))
}

fn pipe() -> anyhow::Result<(File, OwnedFd)> {
    let (reader, writer) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
    Ok((reader.into(), writer))
}

/// Measures the time from the fork until the parent receives the first byte from the child process.
fn born(namespaces: CloneFlags) -> anyhow::Result<f64> {
    let (mut hears, says) = pipe()?;
    let begin = now();
    let Fork::Parent(pid) = SingleThread::prove()?.fork_into(namespaces.bits().cast_unsigned())?
    else {
        let _ = File::from(says).write_all(b"!");
        process::exit_now(0);
    };
    hears.read_exact(&mut [0])?;
    let took = seconds(begin.elapsed());
    process::wait_for(pid)?;
    Ok(took)
}

/// Sends a start signal to a waiting child process, and measures the time until the child process
/// has executed another program.
fn execute() -> anyhow::Result<f64> {
    let (mut hears, says) = pipe()?;
    let (mut waits, go) = pipe()?;
    let Fork::Parent(pid) = SingleThread::prove()?.fork()? else {
        drop((hears, go));
        let _ = waits.read(&mut [0]);
        let failed = process::execute(c"/bin/busybox", &[c"true".to_owned()], &[]);
        let _ = File::from(says).write_all(failed.to_string().as_bytes());
        process::exit_now(1);
    };
    drop((says, waits));
    let begin = now();
    File::from(go).write_all(b"!")?;
    let mut told = String::new();
    // The pipe closes on `execve`, so the read returns when the program has started.
    hears.read_to_string(&mut told)?;
    let took = seconds(begin.elapsed());
    process::wait_for(pid)?;
    ensure!(told.is_empty(), "{told}");
    Ok(took)
}

/// Files that the daemon creates for each container.
const FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

fn files(scratch: &Path) -> anyhow::Result<f64> {
    // Delete old files first, because some file systems write a replaced file to the disk
    // immediately.
    for name in FILES {
        let _ = std::fs::remove_file(scratch.join(name));
    }
    timed(&|| {
        FILES
            .iter()
            .try_for_each(|name| Ok(std::fs::write(scratch.join(name), "127.0.0.1 localhost\n")?))
    })
}

/// Replaces a file of 6 KiB atomically. As in the daemon, this does not wait for the disk.
fn write(scratch: &Path) -> anyhow::Result<()> {
    std::fs::write(scratch.join("record.new"), [b'x'; 6 * 1024])?;
    std::fs::rename(scratch.join("record.new"), scratch.join("record"))?;
    Ok(())
}

/// Creates a bridge, then measures the creation of a veth pair with an address and a route. Must
/// run in a new network namespace.
fn network() -> anyhow::Result<f64> {
    let mut socket = NetlinkSocket::open(Family::Route)?;
    socket.request(link::create_bridge("b0", None, 1500, 0))?;
    let bridge = link::find(&mut socket, "b0")?.context("no bridge")?.index;
    let here = File::open("/proc/self/ns/net")?;
    timed(&|| {
        let mut socket = NetlinkSocket::open(Family::Route)?;
        socket.request(link::create_veth(&link::Veth {
            name: "v0",
            master: bridge,
            peer_name: "eth0",
            peer_mac: None,
            peer_netns: here.as_fd(),
            mtu: 1500,
            group: 0,
        }))?;
        let index = link::find(&mut socket, "eth0")?.context("no link")?.index;
        let addr = Ipv4Addr::new(10, 9, 9, 2).into();
        socket.transact(&[
            address::add(address::Address {
                link: index,
                addr,
                prefix_len: 24,
            }),
            link::set_up(index),
            address::put_route(address::default_route(Ipv4Addr::new(10, 9, 9, 1), index)),
        ])?;
        Ok(())
    })
}

/// Measures the creation of a cgroup in every hierarchy and the move of a process into it.
fn cgroup() -> anyhow::Result<f64> {
    let name = format!("shoal-floor-{}", std::process::id());
    let mut made = Vec::new();
    for entry in std::fs::read_dir("/sys/fs/cgroup")? {
        let entry = entry?;
        // Skip symbolic links, which lead to hierarchies that are listed anyway.
        if entry.file_type()?.is_dir() && entry.path().join("cgroup.procs").exists() {
            made.push(entry.path().join(&name));
        }
    }
    if made.is_empty() {
        made.push(Path::new("/sys/fs/cgroup").join(&name));
    }
    let took = in_child(CloneFlags::empty(), &|| {
        timed(&|| {
            for directory in &made {
                std::fs::create_dir(directory)?;
                let tasks = directory.join("tasks");
                if directory.to_string_lossy().contains("cpuset") {
                    for file in ["cpuset.cpus", "cpuset.mems"] {
                        let inherited = std::fs::read(directory.with_file_name(file))?;
                        std::fs::write(directory.join(file), inherited)?;
                    }
                }
                let list = if tasks.exists() {
                    tasks
                } else {
                    directory.join("cgroup.procs")
                };
                std::fs::write(list, "0")?;
            }
            Ok(())
        })
    });
    for directory in &made {
        std::fs::remove_dir(directory)?;
    }
    took
}

/// Mounts the file systems and creates the devices of a container with default options.
#[expect(clippy::too_many_lines, reason = "one call for each mount")]
fn mounts(scratch: &Path) -> anyhow::Result<()> {
    use rustix::mount::{mount, mount_bind, mount_change, mount_remount, unmount};
    let root = scratch.join("root");
    mount_change(
        "/",
        MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
    )?;
    let at = |name: &str| scratch.join(name).to_string_lossy().into_owned();
    let layers = format!(
        "lowerdir={},upperdir={},workdir={}\0",
        at("lower"),
        at("upper"),
        at("work")
    );
    let none = MountFlags::empty();
    mount(
        "overlay",
        &root,
        "overlay",
        none,
        std::ffi::CStr::from_bytes_with_nul(layers.as_bytes())?,
    )?;
    mount("proc", root.join("proc"), "proc", MountFlags::NOSUID, None)?;
    mount(
        "tmpfs",
        root.join("dev"),
        "tmpfs",
        MountFlags::NOSUID,
        c"mode=755,size=65536k",
    )?;
    for name in ["pts", "shm", "mqueue"] {
        std::fs::create_dir(root.join("dev").join(name))?;
    }
    mount(
        "devpts",
        root.join("dev/pts"),
        "devpts",
        MountFlags::NOSUID,
        c"newinstance,ptmxmode=0666,mode=0620",
    )?;
    mount(
        "shm",
        root.join("dev/shm"),
        "tmpfs",
        MountFlags::NOSUID,
        c"mode=1777,size=65536k",
    )?;
    mount(
        "mqueue",
        root.join("dev/mqueue"),
        "mqueue",
        MountFlags::NOSUID,
        None,
    )?;
    mount("sysfs", root.join("sys"), "sysfs", MountFlags::RDONLY, None)?;
    for name in FILES {
        mount_bind(scratch.join(name), root.join("etc").join(name))?;
    }
    for (name, device) in [
        ("null", 3),
        ("zero", 5),
        ("full", 7),
        ("random", 8),
        ("urandom", 9),
    ] {
        let number = rustix::fs::makedev(1, device);
        rustix::fs::mknodat(
            CWD,
            root.join("dev").join(name),
            FileType::CharacterDevice,
            Mode::from(0o666),
            number,
        )?;
    }
    // Returns the paths that exist, because not every kernel has all of them.
    let there = |names: &[&str]| {
        names
            .iter()
            .map(|name| root.join(name))
            .filter(|path| path.exists())
            .collect::<Vec<_>>()
    };
    for path in there(&["proc/kcore", "proc/keys", "proc/timer_list"]) {
        mount_bind(root.join("dev/null"), path)?;
    }
    for path in there(&["proc/bus", "proc/fs", "proc/irq", "proc/sys"]) {
        mount_bind(&path, &path)?;
        mount_remount(&path, MountFlags::BIND | MountFlags::RDONLY, "")?;
    }
    for path in there(&["proc/acpi", "sys/firmware"]) {
        mount("tmpfs", path, "tmpfs", MountFlags::RDONLY, None)?;
    }
    rustix::process::chdir(&root)?;
    rustix::process::pivot_root(".", "old")?;
    unmount("old", UnmountFlags::DETACH)?;
    Ok(())
}
