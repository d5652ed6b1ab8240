//! The source's part of a pass.

use std::path::PathBuf;
use std::pin::pin;
use std::time::SystemTime;

use futures::StreamExt;
use shoal_copier::{Control, Error, Pass, Source};
use shoal_engine::volume::Outgoing;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use tokio::sync::{SemaphorePermit, watch};

use super::greeting::{self, Answer, FORMAT, Request, SILENCE};
use super::{Order, Stream, Transfers, blocking, failure, kind_of_pass};

/// The right to send, with an equal part of the node's bandwidth.
pub(super) struct Turn<'a> {
    senders: &'a watch::Sender<u64>,
    _permit: SemaphorePermit<'a>,
}

impl Turn<'_> {
    pub(super) fn part_of(&self, limit: Option<u64>) -> Option<u64> {
        limit.map(|limit| limit.div_ceil(*self.senders.borrow()))
    }

    /// Keeps a pass within its part until the order ends.
    async fn steer(&self, control: &Control, mut order: Order) {
        let mut senders = self.senders.subscribe();
        loop {
            control.limit(self.part_of(order.limit));
            tokio::select! {
                _ = senders.changed() => {}
                next = order.later_limits.next() => match next {
                    Some(limit) => order.limit = limit,
                    None => return,
                },
            }
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.senders.send_modify(|senders| *senders -= 1);
    }
}

impl Transfers {
    /// Serves one pass, if `ask` finds an order for it.
    pub(crate) async fn send<F>(
        &self,
        mut stream: impl Stream,
        peer: NodeId,
        ask: impl FnOnce(Request) -> F,
    ) -> Result<(), Failure>
    where
        F: Future<Output = Result<Order, Failure>>,
    {
        let request: Request = greeting::read(&mut stream).await?;
        if request.is_point {
            return self.send_point(stream, peer, &request).await;
        }

        let mut admission = pin!(self.admit(&request, ask(request.clone())));
        let (order, turn, outgoing) = loop {
            match tokio::time::timeout(SILENCE / 4, &mut admission).await {
                Ok(Ok(admitted)) => break admitted,
                Ok(Err(refusal)) => {
                    greeting::write(&mut stream, &Answer::Refused(refusal.clone())).await?;
                    return Err(refusal);
                }
                Err(_) => greeting::write(&mut stream, &Answer::Wait).await?,
            }
        };
        greeting::write(&mut stream, &Answer::Ready(outgoing.description.clone())).await?;

        let control = Control::default();
        control.limit(turn.part_of(order.limit));
        let kind = kind_of_pass(request.is_last_pass);
        let pass = copy(
            stream,
            outgoing.data.clone(),
            outgoing,
            kind,
            control.clone(),
        );
        self.run(pass, &control, turn.steer(&control, order)).await
    }

    async fn admit(
        &self,
        request: &Request,
        order: impl Future<Output = Result<Order, Failure>>,
    ) -> Result<(Order, Turn<'_>, Outgoing), Failure> {
        check_format(request)?;
        let mut order = order.await?;
        self.check_id_map(request, &format!("volume {}", order.name))?;

        let name = order.name.clone();
        let Request {
            mark, is_last_pass, ..
        } = *request;
        let outgoing = blocking(&self.store, move |store| {
            store.begin_send(&name, mark, is_last_pass)
        })
        .await?;

        tokio::select! {
            biased;
            () = order.ended() => Err(failure(Error::Cancelled)),
            turn = self.turn(is_last_pass) => Ok((order, turn?, outgoing)),
        }
    }

    pub(super) fn check_id_map(&self, request: &Request, data: &str) -> Result<(), Failure> {
        if request.id_map != self.id_map {
            return Err(Failure::conflict(format!(
                "the files of {data} would get wrong owners, because the target has another id map: give both \
                 nodes the same userns-remap and subordinate ids, or choose another node"
            )));
        }
        Ok(())
    }

    pub(super) async fn turn(&self, is_last_pass: bool) -> Result<Turn<'_>, Failure> {
        let turns = match is_last_pass {
            true => &self.last_turns,
            false => &self.early_turns,
        };
        let permit = turns
            .acquire()
            .await
            .map_err(|error| Failure::internal(&error))?;
        self.senders.send_modify(|senders| *senders += 1);
        Ok(Turn {
            senders: &self.senders,
            _permit: permit,
        })
    }
}

pub(super) fn check_format(request: &Request) -> Result<(), Failure> {
    if request.format > FORMAT {
        return Err(Failure::conflict(
            "the source runs an older release than the target: upgrade it",
        ));
    }
    Ok(())
}

/// `_guard` keeps the folder in place.
#[expect(
    clippy::disallowed_methods,
    reason = "the copier compares the time with the kernel's stamps on files"
)]
pub(super) async fn copy(
    stream: impl Stream,
    folder: PathBuf,
    _guard: impl Send,
    pass: Pass,
    control: Control,
) -> Result<(), Failure> {
    let source = Source {
        folder,
        pass,
        now: SystemTime::now(),
    };
    shoal_copier::send(stream, source, &control)
        .await
        .map_err(failure)
}
