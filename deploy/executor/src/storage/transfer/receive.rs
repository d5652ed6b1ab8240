//! The target's part of a pass.

use std::time::Duration;

use shoal_agent::volumes::Pass;
use shoal_copier::{Control, Target};
use shoal_engine::volume::{Description, Progress, VolumeStore};
use shoal_proto::error::Failure;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::greeting::{self, FORMAT, Request};
use super::{Stream, Transfers, failure, kind_of_pass, unless_cancelled};

/// A volume that was quiet for a minute has hardly changed during a pass of this length.
const SHORT_PASS: Duration = Duration::from_secs(60);

impl Transfers {
    /// Loads one pass into the hidden copy, and returns the number of bytes that a further pass may find again.
    pub(crate) async fn receive(
        &self,
        mut stream: impl Stream,
        pass: &Pass,
        cancel: &CancellationToken,
    ) -> Result<u64, Failure> {
        let description = unless_cancelled(cancel, self.ask(&mut stream, pass)).await?;
        let control = Control::default();
        let copying = copy(
            stream,
            self.store.clone(),
            pass.clone(),
            description,
            control.clone(),
        );
        self.run(copying, &control, cancel.cancelled()).await
    }

    async fn ask(&self, stream: &mut impl Stream, pass: &Pass) -> Result<Description, Failure> {
        let request = Request {
            format: FORMAT,
            mark: pass.mark,
            attempt: pass.transfer.attempt,
            is_last_pass: pass.transfer.is_last_pass,
            is_point: false,
            id_map: self.id_map.clone(),
        };
        greeting::ask(stream, &request).await
    }
}

fn progress(control: &Control) -> Progress {
    let progress = control.progress();
    Progress {
        done_bytes: progress.done_bytes,
        total_bytes: progress.total_bytes,
    }
}

/// Blocks before and after the copier's work.
async fn copy(
    stream: impl Stream,
    store: VolumeStore,
    pass: Pass,
    description: Description,
    control: Control,
) -> Result<u64, Failure> {
    let watched = control.clone();
    let incoming = store.begin_receive(&pass.name, pass.mark, description, move || {
        progress(&watched)
    })?;
    let target = Target {
        folder: incoming.data.clone(),
        state_folder: incoming.notes.clone(),
        pass: kind_of_pass(pass.transfer.is_last_pass),
    };

    let begin = Instant::now();
    let received = shoal_copier::receive(stream, target, &control).await;
    let summary = received.map_err(failure)?;
    if pass.transfer.is_last_pass {
        incoming.verified(pass.transfer.attempt)?;
    }
    let has_caught_up = summary.is_quiet && begin.elapsed() < SHORT_PASS;
    Ok(if has_caught_up { 0 } else { summary.sent_bytes })
}
