//! Joins a client's connection, after HTTP has ended on it, with a stream to a node or to a port.

use std::io;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::io::ReaderStream;

use crate::hijack::until_left;
use crate::server::ConnectionIo;
use crate::stdcopy::{self, Channel};

const BUFFER_BYTES: usize = 64 << 10;
const LOST: &[u8] =
    b"the connection to the node of the task was lost, and the output is incomplete";

pub(super) async fn bytes(client: ConnectionIo, far: impl AsyncRead + AsyncWrite) {
    let (reader, writer) = tokio::io::split(far);
    join(
        client,
        ReaderStream::with_capacity(reader, BUFFER_BYTES),
        writer,
    )
    .await;
}

/// Like [`bytes`], for output in the format of [`stdcopy`].
pub(super) async fn frames(client: ConnectionIo, node: impl AsyncRead + AsyncWrite) {
    let (reader, writer) = tokio::io::split(node);
    join(client, whole_frames(reader).map(Ok), writer).await;
}

/// Ends a broken stream with a frame that tells the client. The command may have succeeded, so its exit status
/// would not show that a dump lacks its end.
fn whole_frames(reader: impl AsyncRead) -> impl Stream<Item = Bytes> {
    LengthDelimitedCodec::builder()
        .length_field_offset(4)
        .length_adjustment(8)
        .num_skip(0)
        .new_read(reader)
        .map(|frame| match frame {
            Ok(frame) => frame.freeze(),
            Err(_) => stdcopy::frame_if(true, Channel::SystemError, Bytes::from_static(LOST)),
        })
}

/// Copies until both directions have ended, or one side is gone.
async fn join(
    mut client: ConnectionIo,
    mut output: impl Stream<Item = io::Result<Bytes>> + Unpin,
    mut far: impl AsyncWrite + Unpin,
) {
    let (reader, mut writer) = tokio::io::split(&mut client);
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    let (sending, sent) = tokio::sync::oneshot::channel::<()>();

    let outward = async {
        while let Some(piece) = output.try_next().await? {
            if writer.write_all(&piece).await.is_err() || writer.flush().await.is_err() {
                break;
            }
        }
        // The client's last input may still be on its way.
        let _ = writer.shutdown().await;
        let _ = sent.await;
        io::Result::Ok(())
    };
    let inward = async {
        let _ = tokio::io::copy_buf(&mut reader, &mut far).await;
        let _ = far.shutdown().await;
        drop(sending);
        until_left(&mut reader).await;
    };
    tokio::select! {
        _ = outward => {}
        () = inward => {}
    }

    drop((output, far));
    client.close().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cut_frame_is_replaced_by_an_error() {
        let frame = stdcopy::frame_if(true, Channel::Stdout, "dump".into());
        let two = frame.repeat(2);

        let whole: Vec<_> = whole_frames(&two[..]).collect().await;
        assert_eq!(whole.concat(), two);
        let cut: Vec<_> = whole_frames(&two[..two.len() - 1]).collect().await;
        let error = stdcopy::frame_if(true, Channel::SystemError, LOST.into());
        assert_eq!(cut, [frame, error]);
    }
}
