//! Starts and ends faults.

use shoal_proto::level::LEVEL;
use shoal_proto::spec::NodeRole;

use super::run::Run;
use super::{Fault, Step};
use crate::clock;
use crate::host::Host;

impl Run {
    /// Lets a fault happen at its time, and ends it.
    pub(super) async fn inject(&self, step: Step) {
        tokio::time::sleep(step.at).await;
        let leader = self.world.leader().map_or(0, |host| host.number());
        let host = &self.world.hosts()[step.host.unwrap_or(leader)];
        let name = format!("{:?} on {}", step.fault, host.name());

        self.world.event(format!("begin of {name}"));
        self.begin(host, step).await;
        tokio::time::sleep(step.lasts).await;
        self.world.event(format!("end of {name}"));
        self.end(host, step.fault).await;
    }

    pub(super) async fn begin(&self, host: &Host, step: Step) {
        match step.fault {
            Fault::Distance(link) => self.world.network().set_link(link),
            Fault::Cut(_) | Fault::Mute | Fault::Deaf | Fault::Isolate => {
                self.set_cuts(host, step.fault, true)
            }
            Fault::Reset => host.interface().reset(),
            Fault::SlowDisk(sync) => host.disk().set_sync_time(sync),
            Fault::StalledDisk => host.disk().stall_until(clock::elapsed() + step.lasts),
            Fault::FullDisk => host.disk().set_full(true),
            Fault::FailedSync => host.disk().set_next_sync_fails(true),
            Fault::ClockStep(seconds) => host.clock().step(seconds),
            Fault::ClockDrift(ppm) => host.clock().drift(ppm),
            Fault::Kill => host.kill(),
            Fault::PowerCut => host.cut_power(),
            Fault::Blackout => self.world.hosts().iter().for_each(Host::cut_power),
            Fault::Stop => host.stop().await,
            Fault::Shutdown => host.shut_down().await,
            Fault::Upgrade => {
                host.install(LEVEL);
                host.stop().await;
            }
            Fault::Suspend => host.set_suspended(true),
            Fault::Move => host.interface().change_address(),
            Fault::OtherRole => match self.role(host) {
                NodeRole::Manager => self.try_role(host, NodeRole::Worker).await,
                NodeRole::Worker => self.try_role(host, NodeRole::Manager).await,
            },
            Fault::Crash => {
                host.containers().crash_one(&mut self.world.random("crash"));
            }
        }
    }

    pub(super) async fn end(&self, host: &Host, fault: Fault) {
        match fault {
            Fault::Distance(_) => self.world.network().set_link(self.plan.conditions.link),
            Fault::Cut(_) | Fault::Mute | Fault::Deaf | Fault::Isolate => {
                self.set_cuts(host, fault, false)
            }
            Fault::SlowDisk(_) => host.disk().set_sync_time(self.plan.conditions.sync),
            Fault::FullDisk => host.disk().set_full(false),
            Fault::FailedSync => host.disk().set_next_sync_fails(false),
            Fault::ClockStep(_) => host.clock().step(0),
            Fault::ClockDrift(_) => host.clock().drift(0),
            Fault::Kill | Fault::PowerCut | Fault::Stop | Fault::Shutdown | Fault::Upgrade => {
                host.start()
            }
            Fault::Blackout => self.world.hosts().iter().for_each(Host::start),
            Fault::Suspend => host.set_suspended(false),
            Fault::OtherRole => self.try_role(host, self.role(host)).await,
            Fault::Reset | Fault::StalledDisk | Fault::Move | Fault::Crash => {}
        }
    }

    /// Asks once for another role. The cluster may refuse it, or be unable to answer.
    async fn try_role(&self, host: &Host, role: NodeRole) {
        if let Err(reason) = self.set_role(host, role).await {
            self.world.event(reason);
        }
    }

    pub(super) fn set_cuts(&self, host: &Host, fault: Fault, is_cut: bool) {
        let network = self.world.network();
        for other in 0..self.plan.hosts() {
            if [Fault::Cut(other), Fault::Mute, Fault::Isolate].contains(&fault) {
                network.set_cut(host.number(), other, is_cut);
            }
            if [Fault::Deaf, Fault::Isolate].contains(&fault) {
                network.set_cut(other, host.number(), is_cut);
            }
        }
    }
}
