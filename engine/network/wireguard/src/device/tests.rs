use std::net::SocketAddr;

use super::*;
use crate::batch::tests::{Kernel, datagram};
use crate::plan::Peer;
use crate::{HEADER_BYTES, PrivateKey};

/// A node has the addresses 192.0.2.N outside and 10.0.0.N inside the tunnel, where N is its position.
struct Node {
    key: PrivateKey,
    device: Device,
    kernel: Kernel,
}

struct Network(Vec<Node>);

fn peer(node: usize) -> Peer {
    Peer {
        endpoint: ([192, 0, 2, node as u8], 4790).into(),
        address: [10, 0, 0, node as u8].into(),
    }
}

fn from(remote: SocketAddr) -> Path {
    let local = None;
    Path { remote, local }
}

impl Network {
    /// Returns nodes that all know each other, before their first handshake.
    fn new(count: usize) -> Self {
        let node = |_| Node {
            key: PrivateKey::generate().unwrap(),
            device: Device::new(true),
            kernel: Kernel::default(),
        };
        let mut network = Self((0..count).map(node).collect());
        for at in 0..count {
            let others = (0..count).filter(|other| *other != at);
            let mut changes = vec![Change::Key(network.0[at].key.clone())];
            changes.extend(others.map(|other| network.put(other)));
            network.0[at].device.set_mtu(1440);
            network.0[at].device.change(changes);
        }
        network
    }

    fn put(&self, node: usize) -> Change {
        Change::Put(self.0[node].key.public(), peer(node))
    }

    /// Carries datagrams until no node sends any. Returns their number.
    fn settle(&mut self) -> usize {
        let mut flying = Vec::new();
        for (at, node) in self.0.iter_mut().enumerate() {
            while node.device.greet(&mut node.kernel) {}
            node.device.flush(&mut node.kernel);
            flying.extend(node.kernel.sent.drain(..).map(|sent| (at, sent)));
        }

        for (sender, (path, bytes)) in &flying {
            let to = (0..self.0.len()).find(|at| peer(*at).endpoint == path.remote);
            self.receive(to.unwrap(), peer(*sender).endpoint, bytes);
        }
        match flying.len() {
            0 => 0,
            count => count + self.settle(),
        }
    }

    /// Returns the number of packets that the node has delivered since the last test of a path.
    fn receive(&mut self, at: usize, remote: SocketAddr, bytes: &[u8]) -> usize {
        let Node { device, kernel, .. } = &mut self.0[at];
        device.decrypt(from(remote), bytes, bytes.len(), kernel);
        device.flush(kernel);
        kernel.delivered.len()
    }

    fn send(&mut self, at: usize, source: usize, to: usize) {
        let packet = datagram(source as u8, to as u8, 1, b"a secret");
        let Node { device, kernel, .. } = &mut self.0[at];
        device.encrypt(&[&[0; HEADER_BYTES], &packet[..]].concat(), kernel);
        device.flush(kernel);
    }

    fn reaches(&mut self, at: usize, to: usize) -> bool {
        self.send(at, at, to);
        self.settle();
        std::mem::take(&mut self.0[to].kernel.delivered) == [(1, b"a secret".to_vec())]
    }
}

#[test]
fn the_first_packet_waits_for_the_handshake() {
    let mut network = Network::new(2);
    assert!(network.reaches(0, 1) && network.reaches(1, 0));
}

#[test]
fn quiet_peers_exchange_nothing_before_the_first_packet() {
    let mut network = Network::new(2);
    network.settle();
    for (at, other) in [(0, 1), (1, 0)] {
        let key = network.0[other].key.public();
        let changes = vec![Change::Remove(key), Change::PutQuietly(key, peer(other))];
        network.0[at].device.change(changes);
    }

    assert_eq!(network.settle(), 0);
    assert!(network.reaches(0, 1) && network.reaches(1, 0));
}

#[test]
fn a_datagram_hides_its_packet_and_is_accepted_once() {
    let mut network = Network::new(2);
    network.settle();
    network.send(0, 0, 1);
    let (_, bytes) = network.0[0].kernel.sent.remove(0);
    assert!(!bytes.windows(6).any(|part| part == b"secret"));

    let mut damaged = bytes.clone();
    damaged[20] ^= 1;
    let stranger = ([192, 0, 2, 99], 1).into();
    for wrong in [&damaged, &bytes[..31], &[], &[1; 148]] {
        assert_eq!(network.receive(1, stranger, wrong), 0);
    }
    assert_eq!(network.receive(1, peer(0).endpoint, &bytes), 1);
    assert_eq!(network.receive(1, stranger, &bytes), 1);
    assert!(
        network.reaches(1, 0),
        "the stranger must not get the answers"
    );
}

#[test]
fn answers_follow_a_peer_behind_nat() {
    let mut network = Network::new(2);
    network.settle();
    network.send(0, 0, 1);
    let (_, bytes) = network.0[0].kernel.sent.remove(0);
    let router = ([192, 0, 2, 99], 1).into();
    network.receive(1, router, &bytes);

    network.send(1, 1, 0);
    assert_eq!(network.0[1].kernel.sent[0].0, from(router));
}

#[test]
fn a_peer_cannot_send_from_the_address_of_another() {
    let mut network = Network::new(3);
    network.settle();
    network.send(0, 2, 1);
    assert_eq!(network.settle(), 1);
    assert_eq!(network.0[1].kernel.delivered, []);
}

#[test]
fn a_removed_peer_loses_access_and_the_others_keep_their_sessions() {
    let mut network = Network::new(3);
    network.settle();
    let changes = vec![Change::Remove(network.0[2].key.public()), network.put(1)];
    network.0[0].device.change(changes);

    assert_eq!(network.settle(), 0);
    assert!(!network.reaches(2, 0) && !network.reaches(0, 2));
    assert!(network.reaches(1, 0));
}

#[test]
fn a_new_key_works_without_timers_whichever_node_learns_it_first() {
    for order in [[0, 1], [1, 0]] {
        let mut network = Network::new(2);
        network.settle();
        let new = PrivateKey::generate().unwrap();
        let old = std::mem::replace(&mut network.0[0].key, new.clone());
        let changes = [
            vec![Change::Key(new)],
            vec![Change::Remove(old.public()), network.put(0)],
        ];
        for at in order {
            network.0[at].device.change(changes[at].clone());
            network.settle();
        }
        assert!(network.reaches(0, 1) && network.reaches(1, 0));
    }
}

#[test]
fn thousands_of_peers_are_greeted_in_small_steps() {
    let mut network = Network::new(1);
    let Node { device, kernel, .. } = &mut network.0[0];
    let put = |number: u16| {
        let mut key = [9; 32];
        key[..2].copy_from_slice(&number.to_be_bytes());
        let address = u32::from(number).into();
        Change::Put(key, Peer { address, ..peer(1) })
    };
    device.change((0..2000).map(put).collect());

    assert!(device.greet(kernel));
    device.flush(kernel);
    assert_eq!(kernel.sent.len(), GREETINGS_AT_ONCE);
    while device.greet(kernel) {}
    device.flush(kernel);
    assert_eq!(kernel.sent.len(), 2000);
}
