//! Knocks at the ports of machines that are about to join.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use shoal_doctor::knock::Knocks;
use tokio::net::UdpSocket;

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

const PARALLEL_DIALS: usize = 256;
/// A datagram may be lost. The last pause lets it arrive before the listener ends.
const DATAGRAMS: usize = 3;
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn obey(_: Arc<Context>, mut request: Request) -> Result<Response, ApiError> {
    let knocks: Knocks = request.json().await?;
    json(&knock(knocks).await)
}

/// Sends the sender's name to the UDP addresses, and returns the TCP addresses that accept no connection.
pub async fn knock(knocks: Knocks) -> Vec<SocketAddr> {
    let dials = stream::iter(knocks.tcp).map(super::dial);
    let dials: Vec<_> = dials.buffer_unordered(PARALLEL_DIALS).collect().await;

    for _ in 0..DATAGRAMS {
        for target in &knocks.udp {
            // The listener reports a datagram that could not be sent as missing.
            let _ = send(&knocks.sender, *target).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
    dials.into_iter().flatten().map(|dial| dial.addr).collect()
}

async fn send(text: &str, target: SocketAddr) -> io::Result<usize> {
    let any = match target {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.send_to(text.as_bytes(), target).await
}
