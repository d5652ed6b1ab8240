//! Messages between the daemon and a proxy process.
//!
//! A message is the length of its body in four big-endian bytes, and the body. Descriptors are
//! attached to the length.
//!
//! The daemon and a process can be of different releases. The framing, [`Request::Hello`],
//! [`Request::Retire`], [`Request::Stop`] and their responses must stay readable for all of them.
//! [`Request::Table`], [`Request::Standing`] and [`Request::Keys`] go to any process of the same
//! [`VERSION`] that has [`Hello::works_alone`]. All other requests go only to a process of the
//! same program.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_proto::codec;
use shoal_proto::network::requests::NodeCounts;
use shoal_proto::network::route::CertificateRecord;

use crate::table::{Keys, Table};

/// The version of [`Table`].
pub(crate) const VERSION: u32 = 1;
/// The control socket of a process is named by its id and this ending.
pub(crate) const SOCKET_ENDING: &str = ".sock";
const MAX_DESCRIPTORS: usize = 8;
const MAX_BODY_BYTES: usize = 256 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Hello,
    /// Closes the listeners. The process serves its open connections, and ends with the last one.
    Retire,
    /// Retires the process and empties its table. Only open requests finish. While the machine shuts
    /// down, they keep the table for their further attempts.
    Stop,
    Table(Arc<Table>),
    Certificates(Vec<Arc<CertificateRecord>>),
    /// Replaces all listeners by those that come with the message.
    Listen(Vec<Role>),
    /// The current and the older file of the access log come with the message.
    AccessLog,
    Counts,
    Standing(Standing),
    Keys,
}

/// The facts about the node that the readiness check needs.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Standing {
    /// Confirms the table. Without it, the last confirmation runs out.
    pub(crate) is_current: bool,
    pub(crate) is_shutting_down: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Hello(Hello),
    /// The request has taken effect, except for the parts that the messages name.
    Done(Vec<String>),
    Counts(NodeCounts),
    /// Answers [`Request::Standing`] with the time that balancers need to notice a failing check.
    Notice(Duration),
    Keys(Keys),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Hello {
    pub(crate) version: u32,
    /// Identifies the file from which the process was started.
    pub(crate) program: String,
    pub(crate) is_retired: bool,
    /// Always set. A daemon of release 0.5 sends no [`Standing`] to a process without it.
    pub(crate) works_alone: bool,
    /// The listeners that come with the message.
    pub(crate) listeners: Vec<Role>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Role {
    Http,
    Https,
    Hop,
}

/// Returns a path that leads through a descriptor. It is short enough for the address of a socket,
/// and stays valid after an upgrade has deleted the file.
pub(crate) fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns a number that is equal only for duplicates of the same socket.
pub(crate) fn socket_id(socket: &impl AsFd) -> io::Result<u64> {
    Ok(rustix::fs::fstat(socket)?.st_ino)
}

pub(crate) fn send(
    mut stream: &UnixStream,
    message: &impl Serialize,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let body = codec::encode(message);
    let length = u32::try_from(body.len())
        .map_err(io::Error::other)?
        .to_be_bytes();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut attached = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !attached.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let start = [IoSlice::new(&length)];
    let sent =
        rustix::io::retry_on_intr(|| sendmsg(stream, &start, &mut attached, SendFlags::NOSIGNAL))?;
    stream.write_all(&length[sent..])?;
    stream.write_all(&body)
}

/// Fails with `UnexpectedEof` at the end of the connection.
pub(crate) fn receive<T: DeserializeOwned>(
    mut stream: &UnixStream,
) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut length = [0; 4];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut attached = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        let start = &mut [IoSliceMut::new(&mut length)];
        recvmsg(stream, start, &mut attached, RecvFlags::CMSG_CLOEXEC)
    })?;
    let descriptors = attached.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
        _ => None,
    });
    let descriptors = descriptors.flatten().collect();

    stream.read_exact(&mut length[received.bytes..])?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_BODY_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok((codec::decode(&body).map_err(io::Error::other)?, descriptors))
}
