//! Finds the troubles of the raft group, of networks and of receivers.

use shoal_proto::object::Network;
use shoal_proto::object::problem::receiver::Receiver;

use super::nodes::Voter;
use super::{Kind, Trouble};
use crate::network::allocator::Shortage;
use crate::network::encryption::switch;
use crate::report::doctor;
use crate::store::Store;

/// A single failed attempt is no problem of a receiver.
const FAILED_ATTEMPTS: u32 = 2;

pub(super) fn all(store: &Store, voters: Option<&[Voter]>) -> Vec<Trouble> {
    let mut all = Vec::from_iter(voters.map_or_else(|| Some(no_leader()), of_majority));
    all.extend(store.networks().filter_map(|one| of_network(store, one)));
    all.extend(switch::obstacle(store).map(unencrypted));
    all.extend(store.receivers().filter_map(|one| of_receiver(one)));
    all
}

fn no_leader() -> Trouble {
    let summary = "the cluster has no leader, so it repairs nothing and sends no messages";
    Trouble::new(Kind::NoLeader, "", summary, doctor::COMMAND)
        .with_detail("start the missing managers; other problems may be out of date")
}

/// A cluster that has all its managers is as the user wants, however few they are.
fn of_majority(voters: &[Voter]) -> Option<Trouble> {
    let all = voters.len();
    let well = voters.iter().filter(|(_, fault)| fault.is_none()).count();
    let summary = format!("{well} of {all} managers work, and a further loss stops the cluster");
    (well < all && well <= all / 2 + 1)
        .then(|| Trouble::new(Kind::Majority, "", summary, "shoal node ls"))
}

fn of_network(store: &Store, network: &Network) -> Option<Trouble> {
    let found = Shortage::of(store, network)?;
    let name = &network.spec.name;
    let Shortage { used, usable, .. } = found;
    let kind = match used < usable {
        true => Kind::NetworkFilling,
        false => Kind::NetworkFull,
    };
    let summary = format!("network {name} uses {used} of {usable} addresses, and does not grow");
    Some(Trouble::new(kind, name, summary, found.command).with_detail(found.reason))
}

fn unencrypted(obstacle: String) -> Trouble {
    let summary = "overlay traffic is not encrypted yet";
    Trouble::new(Kind::Unencrypted, "", summary, doctor::COMMAND)
        .with_detail(obstacle)
        .with_advice("on a trusted network, run `shoal swarm update --encrypt-networks=false`")
}

/// The reason may name the receiver's host, which only admins may see.
fn of_receiver(receiver: &Receiver) -> Option<Trouble> {
    let name = &receiver.name;
    let summary = format!("the receiver {name} cannot be told");
    (receiver.outage.as_ref()?.attempts >= FAILED_ATTEMPTS)
        .then(|| Trouble::new(Kind::Receiver, name, summary, "shoal notify ls"))
}
