//! Prints the logs of several services in the order of their times.

use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use futures::{FutureExt as _, StreamExt as _, stream};
use shoal_api_types::Service;
use shoal_cli_client::context::Context;
use shoal_cli_client::stream::{Channel, Demultiplexer, Source};
use shoal_kit::merge::{Merge, Merged, Piece};
use shoal_proto::time::Timestamp;

use super::{LogFlags, Prefixes, split_word};

/// Longest line of a terminal that is kept while its end is missing.
const MAX_LINE_BYTES: usize = 1 << 20;

type Frame = (Channel, Bytes);

impl LogFlags {
    pub(crate) async fn print_merged(
        &self,
        context: &Context,
        services: &[Service],
    ) -> anyhow::Result<()> {
        let opening = services.iter().map(|one| self.frames(context, one));
        let all = try_join_all(opening).await?;
        let mut prefixes = Prefixes::new(context, self).await?;

        let mut merge = Merge::default();
        for frames in all {
            // A followed log does not mark the end of its old lines, and must not hold up the others.
            let start = stream::iter(self.follow.then_some(Piece::CaughtUp));
            merge.add(
                start.chain(stream::unfold(frames, Frames::piece)).boxed(),
                i64::MAX,
            );
        }

        loop {
            let merged = match merge.next().now_or_never() {
                Some(merged) => merged,
                None => {
                    prefixes.printer.flush()?;
                    merge.next().await
                }
            };
            let (channel, data) = match merged {
                Some(Merged::Item(Ok(frame))) => frame,
                Some(Merged::CaughtUp) => continue,
                Some(Merged::Item(Err(error))) => {
                    prefixes.printer.flush()?;
                    return Err(error);
                }
                None => return Ok(prefixes.printer.flush()?),
            };
            let keeps_start = self.timestamps || channel == Channel::SystemError;
            let line = if keeps_start {
                &data[..]
            } else {
                split_word(&data).1
            };
            self.print(context, &mut prefixes, channel, line).await?;
        }
    }

    async fn frames(&self, context: &Context, service: &Service) -> anyhow::Result<Frames> {
        let container = service.spec.task_template.container_spec.as_ref();
        Ok(Frames {
            source: self.open(context, "services", &service.id, true).await?,
            tty: container.is_some_and(|container| container.tty),
            demultiplexer: Demultiplexer::default(),
            text: BytesMut::new(),
        })
    }
}

/// The log of one service. The log of a terminal has no frames, so it is split into lines.
struct Frames {
    source: Source,
    tty: bool,
    demultiplexer: Demultiplexer,
    text: BytesMut,
}

impl Frames {
    async fn piece(mut self) -> Option<(Piece<anyhow::Result<Frame>>, Self)> {
        let frame = self.read().await.transpose()?;
        let piece = match frame.as_ref().ok().and_then(|(_, data)| time(data)) {
            Some(time) => Piece::At(time.0, frame),
            None => Piece::Now(frame),
        };
        Some((piece, self))
    }

    async fn read(&mut self) -> anyhow::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.demultiplexer.next_frame()? {
                return Ok(Some(frame));
            }
            let end = self.text.iter().position(|byte| *byte == b'\n');
            if let Some(end) = end.or((self.text.len() > MAX_LINE_BYTES).then_some(MAX_LINE_BYTES))
            {
                return Ok(Some((
                    Channel::Stdout,
                    self.text.split_to(end + 1).freeze(),
                )));
            }

            match self.source.chunk().await? {
                Some(chunk) if self.tty => self.text.extend_from_slice(&chunk),
                Some(chunk) => self.demultiplexer.push(&chunk),
                None if self.text.is_empty() => return Ok(None),
                None => self.text.extend_from_slice(b"\n"),
            }
        }
    }
}

fn time(line: &[u8]) -> Option<Timestamp> {
    let (first_word, _) = split_word(line);
    Timestamp::parse(std::str::from_utf8(first_word).ok()?).ok()
}
