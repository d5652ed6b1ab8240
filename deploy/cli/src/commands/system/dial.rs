//! The command `system dial-stdio`, the far side of `ssh://` addresses.

use std::io::Write as _;

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use clap::Args;
use shoal_cli_client::context::Context;
use shoal_render::terminal;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

/// Connect standard input and output to the daemon; ssh:// addresses run this on the other machine
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal -H ssh://me@server ps     runs 'shoal system dial-stdio' on the server")]
pub(crate) struct DialArgs {}

impl DialArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let stream = context.client.endpoint().connect().await?;
        let (reader, writer) = tokio::io::split(stream);
        tokio::select! {
            result = receive(reader) => result,
            () = send(writer) => Ok(()),
        }
    }
}

/// Copies the daemon's answers to standard output. Another thread writes them, because a write to a
/// slow reader must not delay the other direction.
async fn receive(mut reader: impl AsyncRead + Unpin) -> anyhow::Result<()> {
    let (sender, mut chunks) = mpsc::channel::<Bytes>(16);
    let writing = tokio::task::spawn_blocking(move || {
        let mut stdout = std::io::stdout().lock();
        while let Some(chunk) = chunks.blocking_recv() {
            stdout.write_all(&chunk)?;
            stdout.flush()?;
        }
        std::io::Result::Ok(())
    });

    loop {
        let mut buffer = BytesMut::with_capacity(32 * 1024);
        let length = reader.read_buf(&mut buffer).await;
        if length.context("the connection to the daemon failed")? == 0
            || sender.send(buffer.freeze()).await.is_err()
        {
            break;
        }
    }
    drop(sender);
    writing.await?.context("cannot write to standard output")
}

/// Sends standard input to the daemon. Never returns, because the daemon's last answer may follow
/// the end of the input.
async fn send(mut writer: impl AsyncWrite + Unpin) {
    let mut chunks = terminal::stdin_chunks();
    while let Some(chunk) = chunks.recv().await {
        if writer.write_all(&chunk).await.is_err() || writer.flush().await.is_err() {
            return std::future::pending().await;
        }
    }
    // An error means that the daemon has closed the connection already.
    let _ = writer.shutdown().await;
    std::future::pending().await
}
