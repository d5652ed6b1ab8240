//! The `service port-forward` command.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use anyhow::Context as _;
use clap::Args;
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use shoal_cli_client::context::Context;
use shoal_render::output;
use tokio::net::{TcpListener, TcpStream};

use crate::commands::container::target::Kind;

/// Number of connections to one port at a time. Further ones wait in the kernel's queue.
const CONNECTIONS: usize = 256;
/// Pause after a connection could not be accepted, for example because of too many open files.
const ACCEPT_PAUSE: std::time::Duration = std::time::Duration::from_secs(1);
const BUFFER_BYTES: usize = 64 << 10;

/// Forward local TCP ports to a task on any node
#[derive(Debug, Args)]
#[command(
    after_help = "The task's port need not be published. An empty local port selects a free one.

Example:
  shoal service port-forward db 5432
  shoal service port-forward web.2 8080:80 :9090"
)]
pub(super) struct PortForwardArgs {
    /// Local address to listen on
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    address: IpAddr,
    /// Service or task
    #[arg(value_name = "SERVICE[.SLOT]")]
    target: String,
    /// Ports of the task
    #[arg(required = true, value_name = "[LOCAL:]PORT", value_parser = ports)]
    ports: Vec<(u16, u16)>,
}

impl PortForwardArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        // Listing processes needs the same rights and the same way, so errors show before the first connection.
        let task = Kind::Task.resolve(context, &self.target).await?;
        context.client.get(task.path("top")).done().await?;

        let mut servers = Vec::new();
        for &(local, port) in &self.ports {
            let addr = SocketAddr::new(self.address, local);
            let listener = TcpListener::bind(addr)
                .await
                .with_context(|| format!("cannot listen on {addr}"))?;
            output::line(format!(
                "Forwarding {} to port {port} of {}",
                listener.local_addr()?,
                self.target
            ))?;
            servers.push(self.serve(context, listener, port));
        }
        join_all(servers).await;
        Ok(())
    }

    async fn serve(&self, context: &Context, listener: TcpListener, port: u16) {
        let forward = |client| async move {
            if let Err(error) = self.forward(context, client, port).await {
                output::note(format!("{error:#}"));
            }
        };
        let clients = stream::repeat(()).then(|()| accept(&listener));
        clients.for_each_concurrent(CONNECTIONS, forward).await;
    }

    /// Each connection looks its task up again, so the command outlasts updates and restarts.
    async fn forward(
        &self,
        context: &Context,
        mut client: TcpStream,
        port: u16,
    ) -> anyhow::Result<()> {
        client.set_nodelay(true)?;
        let task = Kind::Task.resolve(context, &self.target).await?;
        let request = context.client.post(task.path("connect"));
        let mut stream = request.query("port", port).upgrade("tcp").await?;

        // Many programs end a connection with a reset, which needs no message.
        let _ = tokio::io::copy_bidirectional_with_sizes(
            &mut client,
            &mut stream,
            BUFFER_BYTES,
            BUFFER_BYTES,
        )
        .await;
        Ok(())
    }
}

async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((client, _)) => return client,
            Err(error) => output::note(format!("cannot accept a connection: {error}")),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Returns the local port and the port of the task.
fn ports(text: &str) -> Result<(u16, u16), &'static str> {
    let text = text.strip_suffix("/tcp").unwrap_or(text);
    let (local, port) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() { "0" } else { local };
    match (local.parse(), port.parse::<NonZeroU16>()) {
        (Ok(local), Ok(port)) => Ok((local, port.get())),
        _ => Err("expected TCP ports from 1 to 65535, as in 80 or 8080:80"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_port_is_optional() {
        assert_eq!(ports("80"), Ok((80, 80)));
        assert_eq!(ports("8080:80/tcp"), Ok((8080, 80)));
        assert_eq!(ports(":80"), Ok((0, 80)));
        for bad in ["", "0", "80:", "53/udp", "70000", "1:2:3"] {
            assert!(ports(bad).is_err(), "{bad}");
        }
    }
}
