//! Pseudoterminals: opens them, sets their size, and passes them between processes.

use std::io;
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use rustix::termios::Winsize;

/// Sets the size of a terminal. Works on both sides of the pseudoterminal.
pub fn resize(terminal: impl AsFd, columns: u16, rows: u16) -> io::Result<()> {
    let size = Winsize {
        ws_col: columns,
        ws_row: rows,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };

    Ok(rustix::termios::tcsetwinsize(terminal, size)?)
}

/// Receives one file descriptor over a Unix socket. OCI runtimes send the master side of a terminal
/// in this way. Fails if the message contains no file descriptor.
pub fn receive_descriptor(socket: impl AsFd) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut name = [0_u8; 256];
    rustix::net::recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut name)],
        &mut ancillary,
        RecvFlags::CMSG_CLOEXEC,
    )?;

    ancillary
        .drain()
        .find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        })
        .ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the message contains no file descriptor",
            )
        })
}

/// Opens a new pseudoterminal of the `devpts` file system at `/dev/pts`. Returns its master and its
/// slave side.
///
/// The slave is opened through the master and not by its path. A container could replace the file
/// at that path before it is opened (CVE-2025-52565).
pub fn open() -> io::Result<(OwnedFd, OwnedFd)> {
    use rustix::fs::{Mode, OFlags};
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let master = rustix::fs::open("/dev/pts/ptmx", flags | OFlags::NOFOLLOW, Mode::empty())?;
    let device = rustix::fs::fstat(&master)?.st_rdev;
    let magic = rustix::fs::fstatfs(&master)?.f_type;
    if (rustix::fs::major(device), rustix::fs::minor(device)) != (5, 2) || magic != DEVPTS_MAGIC {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "/dev/pts/ptmx is not a terminal multiplexer of devpts",
        ));
    }

    rustix::pty::unlockpt(&master)?;
    let slave = open_slave(&master)?;
    Ok((master, slave))
}

/// Opens the slave side of a terminal through its master.
pub fn open_slave(master: impl AsFd) -> io::Result<OwnedFd> {
    use rustix::pty::OpenptFlags;

    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    Ok(rustix::pty::ioctl_tiocgptpeer(master, flags)?)
}

/// `DEVPTS_SUPER_MAGIC` from `linux/magic.h`.
const DEVPTS_MAGIC: rustix::fs::FsWord = 0x1cd1;

/// Sends one file descriptor over a Unix socket.
pub fn send_descriptor(socket: impl AsFd, descriptor: impl AsFd) -> io::Result<()> {
    crate::socket::send_with_descriptor(socket, b"terminal", descriptor).map(drop)
}

/// Makes a terminal the controlling terminal of the current session, and uses it for the three
/// standard streams of this process. The process must lead a session without a controlling
/// terminal.
pub fn take_over(slave: &OwnedFd) -> io::Result<()> {
    rustix::process::ioctl_tiocsctty(slave)?;
    rustix::stdio::dup2_stdin(slave)?;
    rustix::stdio::dup2_stdout(slave)?;
    Ok(rustix::stdio::dup2_stderr(slave)?)
}
