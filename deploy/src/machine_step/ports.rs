//! A machine's part in the check of the cluster's ports, which `shoal_doctor::knock` describes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use clap::Args;
use futures::future::{join, join_all, pending};
use parking_lot::Mutex;
use shoal_doctor::knock::{Heard, Listening};
use shoal_render::output;
use tokio::net::{TcpListener, UdpSocket};

/// Strangers may send datagrams, too.
const MAX_HEARD: usize = 4096;

#[derive(Debug, Args)]
pub(super) struct Listen {
    /// TCP port to listen at
    #[arg(long)]
    tcp: Vec<u16>,
    /// UDP port to listen at
    #[arg(long)]
    udp: Vec<u16>,
    /// Address or interface that the node will advertise
    #[arg(long)]
    advertise_addr: Option<String>,
    /// Address of a manager that the node will join
    #[arg(long)]
    manager: Vec<String>,
    /// Address at which the client has reached this machine
    #[arg(long)]
    guess: Option<IpAddr>,
}

impl Listen {
    /// Returns `None` if the address is unknown. The daemon explains that when it founds or joins the cluster.
    fn address(&self) -> Option<IpAddr> {
        let given = self.advertise_addr.as_deref().unwrap_or_default();
        let own = shoal_node::address::foresee(given, &self.manager).ok();
        let is_private = |addr: IpAddr| matches!(addr, IpAddr::V4(addr) if addr.is_private());
        let is_public = |text: &String| {
            text.parse()
                .is_ok_and(|addr: SocketAddr| !is_private(addr.ip()))
        };
        // Behind a gateway, a node advertises the address at which the manager sees it.
        if given.is_empty() && own.is_some_and(is_private) && self.manager.iter().any(is_public) {
            return self.guess.filter(|addr| !is_private(*addr));
        }
        own.or(self.guess)
    }

    pub(super) async fn run(self) -> anyhow::Result<()> {
        let addr = self.address();
        let any = match addr {
            Some(IpAddr::V6(_)) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };
        let mut listening = Listening {
            addr,
            firewalls: crate::daemon::doctor::firewalls(),
            ..Listening::default()
        };

        // The kernel completes connections that nobody accepts.
        let mut listeners = Vec::new();
        for port in self.tcp {
            if let Ok(listener) = TcpListener::bind((any, port)).await {
                listening.tcp.insert(port);
                listeners.push(listener);
            }
        }
        let heard = Mutex::new(Heard::new());
        let mut hearing = Vec::new();
        for port in self.udp {
            if let Ok(socket) = UdpSocket::bind((any, port)).await {
                listening.udp.insert(port);
                hearing.push(hear(socket, port, &heard));
            }
        }
        output::exact_line(serde_json::to_string(&listening)?)?;

        let input = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
        tokio::select! {
            _ = input => {}
            _ = join(join_all(hearing), pending::<()>()) => {}
        }
        drop(listeners);
        let line = serde_json::to_string(&*heard.lock())?;
        output::exact_line(line)
    }
}

async fn hear(socket: UdpSocket, port: u16, heard: &Mutex<Heard>) {
    let mut name = [0; 512];
    while let Ok((length, _)) = socket.recv_from(&mut name).await {
        let mut heard = heard.lock();
        if heard.len() < MAX_HEARD {
            heard.insert((port, String::from_utf8_lossy(&name[..length]).into_owned()));
        }
    }
}

pub(super) async fn knock() -> anyhow::Result<()> {
    let knocks = serde_json::from_reader(io::stdin())?;
    let failed = shoal_api::knock(knocks).await;
    output::exact_line(serde_json::to_string(&failed)?)
}
