//! Runs the WireGuard device on a thread of its own, so that its packets delay no DNS query.
//!
//! One thread serves both directions. The acknowledgements of a stream then need no second wake-up, and
//! the sessions no lock of their own.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use parking_lot::{Mutex, MutexGuard};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use shoal_engine_sys::datagram::{self, Flow};
use shoal_engine_sys::tun::Tun;
use shoal_wireguard::plan::Change;
use shoal_wireguard::{Device, HEADER_BYTES, Output, Path};
use tokio::time::Instant;

use crate::companion::protocol::{Response, RunningTunnel, TunnelRequest};

/// Limits for one direction before the other has its turn, in reads and in bytes.
const TURN_READS: usize = 64;
const TURN_BYTES: usize = 256 * 1024;

/// A running device. Dropping it ends the thread.
pub(super) struct Tunnel {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    device: Mutex<Device>,
    tun: OwnedFd,
    socket: UdpSocket,
    /// Event counter that ends the thread's wait.
    wake: OwnedFd,
    is_stopped: AtomicBool,
}

/// Carries out a request. `slot` holds the device, if there is one.
pub(super) fn answer(
    slot: &mut Option<Tunnel>,
    request: TunnelRequest,
    descriptors: Vec<OwnedFd>,
) -> io::Result<Response> {
    slot.take_if(|tunnel| tunnel.thread.as_ref().is_some_and(JoinHandle::is_finished));
    match request {
        TunnelRequest::Open => *slot = Some(Tunnel::start(descriptors)?),
        TunnelRequest::Read => {
            let running = slot.as_ref().map(Tunnel::read).transpose()?;
            return Ok(Response::Tunnel(running));
        }
        TunnelRequest::Change { mtu, changes } => match slot {
            Some(tunnel) => tunnel.change(mtu, changes),
            None => return Err(io::Error::other("the device has stopped")),
        },
        TunnelRequest::Close => *slot = None,
    }
    Ok(Response::Done)
}

impl Tunnel {
    fn start(descriptors: Vec<OwnedFd>) -> io::Result<Self> {
        let Ok([tun, socket]) = <[OwnedFd; 2]>::try_from(descriptors) else {
            return Err(Errno::MFILE.into());
        };

        let tun = Tun::with_offloads(tun)?;
        let shared = Arc::new(Shared {
            device: Mutex::new(Device::new(tun.accepts_batches)),
            tun: tun.descriptor,
            socket: socket.into(),
            wake: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            is_stopped: AtomicBool::new(false),
        });

        let theirs = Arc::clone(&shared);
        let work = move || {
            if let Err(error) = theirs.run() {
                eprintln!("WireGuard has stopped until the daemon starts it again: {error}");
            }
        };
        let thread = std::thread::Builder::new().name("wireguard".to_owned());
        let thread = Some(thread.spawn(work)?);
        Ok(Self { shared, thread })
    }

    fn read(&self) -> io::Result<RunningTunnel> {
        Ok(RunningTunnel {
            port: self.shared.socket.local_addr()?.port(),
            settings: self.shared.device.lock().settings(),
        })
    }

    fn change(&self, mtu: u32, changes: Vec<Change>) {
        let mut device = self.shared.device.lock();
        device.set_mtu(mtu as usize);
        device.change(changes);
        self.wake();
    }

    fn wake(&self) {
        // Only a full counter causes an error, and then the thread wakes anyway.
        let _ = rustix::io::write(&self.shared.wake, &1_u64.to_ne_bytes());
    }

    /// Stops the device, and returns its TUN device and its socket. Packets wait in both for the next
    /// companion, which makes new sessions.
    pub(super) fn hand_over(self) -> io::Result<Vec<OwnedFd>> {
        let Shared { tun, socket, .. } = &*self.shared;
        Ok(vec![tun.try_clone()?, socket.try_clone()?.into()])
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Release);
        self.wake();
        // A thread that has panicked has already printed the cause.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Shared {
    /// Carries packets until the device is stopped. Fails if another program removes the TUN device.
    fn run(&self) -> io::Result<()> {
        let mut output = self;
        let mut buffer = vec![0; HEADER_BYTES + (1 << 16)];
        let mut next_tick = Instant::now();

        while !self.is_stopped.load(Ordering::Acquire) {
            let mut device = self.device.lock();
            let now = Instant::now();
            if now >= next_tick {
                device.tick(&mut output);
                next_tick = now + Device::TICK;
            }
            let is_greeting = device.greet(&mut output);
            device.flush(&mut output);
            let has_key = device.has_key();
            // The thread would otherwise take the lock again before a waiting request gets it.
            MutexGuard::unlock_fair(device);

            let until = if is_greeting { now } else { next_tick };
            let [has_packets, has_datagrams] = self.wait(until, has_key)?;
            let mut device = self.device.lock();
            if has_datagrams {
                self.decrypt(&mut device, &mut buffer);
            }
            // The kernel often answers a packet while that packet is written.
            if has_packets || has_datagrams {
                self.encrypt(&mut device, &mut buffer)?;
            }
        }
        Ok(())
    }

    /// Returns whether the TUN device and the socket are ready. Without a key, both keep their packets.
    fn wait(&self, until: Instant, has_key: bool) -> io::Result<[bool; 2]> {
        let mut waiting = [
            PollFd::new(&self.wake, PollFlags::IN),
            PollFd::new(&self.tun, PollFlags::IN),
            PollFd::new(&self.socket, PollFlags::IN),
        ];
        let time = until.saturating_duration_since(Instant::now());
        let time = Timespec::try_from(time).map_err(io::Error::other)?;
        let count = if has_key { waiting.len() } else { 1 };
        rustix::io::retry_on_intr(|| poll(&mut waiting[..count], Some(&time)))?;

        let [is_woken, tun, socket] = waiting.map(|one| !one.revents().is_empty());
        if is_woken {
            rustix::io::read(&self.wake, &mut [0; 8])?;
        }
        Ok([tun, socket])
    }

    fn encrypt(mut self: &Self, device: &mut Device, buffer: &mut [u8]) -> io::Result<()> {
        let mut total = 0;
        for _ in 0..TURN_READS {
            match rustix::io::read(&self.tun, &mut *buffer) {
                Ok(length) if length <= buffer.len() => {
                    device.encrypt(&buffer[..length], &mut self);
                    total += length;
                }
                Err(Errno::AGAIN) => break,
                Err(Errno::BADFD) => return Err(io::Error::other("its link was removed")),
                // The kernel has dropped a packet that it cannot describe, or that is too long.
                Ok(_) | Err(_) => {}
            }
            if total >= TURN_BYTES {
                break;
            }
        }
        device.flush(&mut self);
        Ok(())
    }

    fn decrypt(mut self: &Self, device: &mut Device, buffer: &mut [u8]) {
        let mut total = 0;
        for _ in 0..TURN_READS {
            let Ok((length, size, flow)) = datagram::receive_batch(&self.socket, buffer) else {
                break;
            };
            device.decrypt(path_of(flow), &buffer[..length], size, &mut self);
            total += length;
            if total >= TURN_BYTES {
                break;
            }
        }
        device.flush(&mut self);
    }
}

fn path_of(flow: Flow) -> Path {
    // The socket reports IPv4 addresses in the form of IPv6, and accepts both forms.
    let mut remote: SocketAddr = flow.client;
    remote.set_ip(remote.ip().to_canonical());
    Path {
        remote,
        local: flow.local.map(|local| local.to_canonical()),
    }
}

impl Output for &Shared {
    fn send(&mut self, path: Path, datagrams: &[u8], size: usize) {
        let mut flow = Flow {
            client: path.remote,
            local: path.local,
            interface: 0,
        };
        match datagram::send_batch(&self.socket, flow, datagrams, size) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {}
            _ => return,
        }

        // The route may refuse batches, or the host may have lost the local address.
        for one in datagrams.chunks(size) {
            if datagram::answer(&self.socket, flow, one).is_err() {
                flow.local = None;
                if datagram::answer(&self.socket, flow, one).is_err() {
                    return;
                }
            }
        }
    }

    fn deliver(&mut self, frame: &[u8]) {
        // The link may be down until the daemon repairs it.
        let _ = rustix::io::write(&self.tun, frame);
    }
}
