//! Kills each party of a move in each of its phases. Chance alone seldom hits the short phases.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_proto::control::ControlRequest;
use shoal_proto::object::{MovePhase, Volume};
use shoal_proto::volume::CopyState;
use tokio::time::{sleep, timeout};

use super::run::Run;
use super::{Fault, Plan, Step, pick};
use crate::containers::volume_disk::WORK;
use crate::host::Host;
use crate::volumes::GUARDED;

/// The last of so many seeds runs this script.
const SHARE: u64 = 20;
const MANAGERS: usize = 3;
/// Time in which an undisturbed move has to reach each phase.
const REACHED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Stored(MovePhase),
    /// The target's copy is whole, but not current yet.
    Verified,
    /// The target's copy is current, but not confirmed yet.
    Switched,
}

const PHASES: [Phase; 5] = [
    Phase::Stored(MovePhase::Copying),
    Phase::Stored(MovePhase::Stopping),
    Phase::Stored(MovePhase::Finishing),
    Phase::Verified,
    Phase::Switched,
];

#[derive(Debug, Clone, Copy)]
enum Party {
    Source,
    Target,
    Leader,
}

pub(super) fn is_scripted(seed: u64) -> bool {
    seed % SHARE == SHARE - 1
}

impl Plan {
    /// The volumes move between two workers, so each fault hits one party.
    pub(super) fn for_moves(self) -> Self {
        Self {
            managers: MANAGERS,
            workers: 2,
            steps: Vec::new(),
            disaster: None,
            ..self
        }
    }
}

impl Run {
    pub(super) async fn disturb_moves(&self) -> Result<String, String> {
        let mut random = self.world.random("moves");
        let mut rounds = Vec::new();
        for phase in PHASES {
            for party in [Party::Source, Party::Target, Party::Leader] {
                rounds.push((
                    phase,
                    party,
                    pick(&mut random, &[Fault::Kill, Fault::PowerCut]),
                ));
            }
        }
        for party in [Party::Source, Party::Target] {
            for fault in [Fault::Isolate, Fault::FullDisk] {
                rounds.push((pick(&mut random, &PHASES), party, fault));
            }
        }

        self.heal("its start").await?;
        self.move_in_peace().await?;
        for (phase, party, fault) in &rounds {
            self.disturb_move(*phase, *party, *fault, &mut random)
                .await?;
        }
        self.move_in_peace().await?;
        Ok(format!("{} disturbed moves", rounds.len()))
    }

    async fn move_in_peace(&self) -> Result<(), String> {
        let [_, target] = self.begin_move().await?;
        self.heal("a move").await?;
        let volume = self.moved_volume()?;
        if Some(volume.node) != target.status().node_id {
            return Err(format!(
                "an undisturbed move fails: {:?}",
                volume.move_failure
            ));
        }
        Ok(())
    }

    async fn disturb_move(
        &self,
        phase: Phase,
        party: Party,
        fault: Fault,
        random: &mut StdRng,
    ) -> Result<(), String> {
        let [source, target] = self.begin_move().await?;
        let reached = async {
            while self.phase(&target) != Some(phase) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = timeout(REACHED_WITHIN, reached).await;
        // All other phases last at least that long.
        if !matches!(phase, Phase::Stored(MovePhase::Stopping) | Phase::Verified) {
            sleep(WORK.mul_f64(random.random_range(0.0..0.8))).await;
        }
        if self.phase(&target) != Some(phase) {
            return Err(format!(
                "a move misses {phase:?}: {:?}",
                self.moved_volume()
            ));
        }

        let host = match party {
            Party::Source => source,
            Party::Target => target,
            Party::Leader => self.leader()?,
        };
        let lasts = Duration::from_secs(pick(random, &[1, 5, 30]));
        let step = Step {
            at: Duration::ZERO,
            lasts,
            host: Some(host.number()),
            fault,
        };
        let name = format!("{fault:?} of the {party:?} {} in {phase:?}", host.name());
        self.world.event(&name);
        self.begin(&host, step).await;
        sleep(lasts).await;
        self.end(&host, fault).await;
        self.heal(&name).await
    }

    /// Orders a move to a worker. Returns the other worker, and the target.
    async fn begin_move(&self) -> Result<[Host; 2], String> {
        let is_clean = || async {
            let volume = self.moved_volume()?;
            volume
                .copies
                .is_empty()
                .then_some(())
                .ok_or_else(|| format!("{volume:?}"))
        };
        self.expect("retire old copies", REACHED_WITHIN, is_clean)
            .await?;

        let volume = self.moved_volume()?;
        let mut workers = [MANAGERS, MANAGERS + 1].map(|number| self.world.hosts().remove(number));
        workers.sort_by_key(|host| host.status().node_id != Some(volume.node));
        let to = workers[1]
            .status()
            .node_id
            .ok_or("the target is no member")?;
        let request = ControlRequest::MoveVolume { id: volume.id, to };
        self.send(vec![request]).await?;
        Ok(workers)
    }

    fn moved_volume(&self) -> Result<Volume, String> {
        let store = self.store()?;
        let volume = store
            .volumes_named(GUARDED[0])
            .next()
            .ok_or("the volume is unknown")?;
        Ok(Volume::clone(volume))
    }

    fn phase(&self, target: &Host) -> Option<Phase> {
        let volume = self.moved_volume().ok()?;
        let Some(moving) = &volume.moving else {
            return (!volume.is_confirmed()).then_some(Phase::Switched);
        };
        let verified = CopyState::Verified {
            attempt: moving.attempt,
        };
        let copies = target.containers().volumes().copies.lock();
        Some(
            match copies.iter().any(|copy| copy.report.state == verified) {
                true => Phase::Verified,
                false => Phase::Stored(moving.phase),
            },
        )
    }
}
