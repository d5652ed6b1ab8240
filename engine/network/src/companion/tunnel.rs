//! The daemon's requests for the WireGuard device in the companion.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use shoal_wireguard::plan::Change;

use super::client::Companion;
use super::protocol::{Request, Response, RunningTunnel, TunnelRequest};

impl Companion {
    /// Starts a device without a key on a TUN device and a UDP socket.
    pub(crate) fn open_tunnel(&mut self, descriptors: [OwnedFd; 2]) -> io::Result<()> {
        let descriptors = descriptors.each_ref().map(AsFd::as_fd);
        self.ask(TunnelRequest::Open, &descriptors)?;
        self.known.has_tunnel = true;
        Ok(())
    }

    /// Returns `None` if no device runs.
    pub(crate) fn read_tunnel(&mut self) -> io::Result<Option<RunningTunnel>> {
        match self.ask(TunnelRequest::Read, &[])? {
            Response::Tunnel(running) => Ok(running),
            other => Err(io::Error::other(format!("unexpected response {other:?}"))),
        }
    }

    pub(crate) fn change_tunnel(&mut self, mtu: u32, changes: Vec<Change>) -> io::Result<()> {
        self.ask(TunnelRequest::Change { mtu, changes }, &[])
            .map(drop)
    }

    pub(crate) fn close_tunnel(&mut self) {
        self.inherited_tunnel = None;
        if std::mem::take(&mut self.known.has_tunnel) {
            // A companion that does not answer is killed, which also stops the device.
            let _ = self.ask(TunnelRequest::Close, &[]);
        }
    }

    /// Takes the descriptors of the device from a companion with another program. Without them, the
    /// daemon opens them again.
    pub(super) fn take_tunnel(&mut self) {
        let answer = self.request(&Request::HandOverTunnel, &[]).ok();
        self.inherited_tunnel = answer.and_then(|(_, descriptors)| descriptors.try_into().ok());
    }

    fn ask(
        &mut self,
        request: TunnelRequest,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<Response> {
        match self.request(&Request::Tunnel(request), descriptors) {
            Ok((Response::Failed(why), _)) => Err(io::Error::other(why)),
            Ok((response, _)) => Ok(response),
            Err(error) => {
                // Otherwise the companion could go on serving a peer that was removed.
                self.replace();
                Err(error)
            }
        }
    }
}
