//! Tests of the WireGuard device: two nodes with one sandbox each on an encrypted network.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use shoal_engine_sys::netlink::{Family, NetlinkSocket, link};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_network::{
    ClusterNetworkState, NetworkController, NetworkOptions, SandboxOptions, SandboxUser,
};
use shoal_proto::id::NodeId;
use shoal_proto::network::encryption::{
    DEFAULT_PORT, PeerRecord, PublicKey, TunnelEnd, TunnelSpec,
};
use tokio::time::Instant;

use super::cluster::{addr, attachment, network, state};
use super::companion::companions_of;
use super::harness::{Host, patience};

/// Less than the five seconds after which WireGuard repeats a handshake.
const AT_ONCE: Duration = Duration::from_secs(4);

#[expect(
    clippy::disallowed_methods,
    reason = "the test uses the programs that an administrator uses"
)]
fn spawn(inside: &Namespace, script: &str) -> Child {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).stdout(Stdio::piped());
    inside.enter(|| command.spawn()).unwrap().unwrap()
}

fn shell(inside: &Namespace, script: &str) -> Vec<u8> {
    let output = spawn(inside, script).wait_with_output().unwrap();
    assert!(output.status.success(), "{script}");
    output.stdout
}

fn find_link(inside: &Namespace, name: &str) -> Option<link::Link> {
    let socket = inside.enter(|| NetlinkSocket::open(Family::Route));
    link::find(&mut socket.unwrap().unwrap(), name).unwrap()
}

/// The hosts 1 and 2, which a veth pair connects.
struct Site {
    folder: tempfile::TempDir,
    uses_ipv6: bool,
    /// Keys that the managers would announce.
    keys: Vec<(u8, PublicKey)>,
}

impl Site {
    fn new(uses_ipv6: bool) -> Self {
        let site = Self {
            folder: tempfile::tempdir().unwrap(),
            uses_ipv6,
            keys: Vec::new(),
        };
        for number in [1, 2] {
            let (host, ()) = Namespace::create(|| ()).unwrap();
            host.bind(&site.path(number)).unwrap();
        }

        let second = site.path(2).display().to_string();
        let pair = format!("ip link add wire type veth peer wire netns {second}");
        shell(&site.host(1), &pair);
        for number in [1, 2] {
            let address = site.address(number);
            let prefix = if uses_ipv6 { "64 nodad" } else { "24" };
            let script = format!("ip addr add dev wire {address}/{prefix}; ip link set wire up");
            shell(&site.host(number), &script);
        }
        site
    }

    fn path(&self, number: u8) -> PathBuf {
        self.folder.path().join(format!("host-{number}"))
    }

    fn host(&self, number: u8) -> Namespace {
        Namespace::open(&self.path(number)).unwrap()
    }

    fn address(&self, number: u8) -> IpAddr {
        match self.uses_ipv6 {
            true => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number.into()).into(),
            false => Ipv4Addr::new(192, 0, 2, number).into(),
        }
    }

    /// Returns the state for a node. The sandbox of node N has the address `addr(10 + N)`.
    fn state(&self, number: u8) -> ClusterNetworkState {
        let mut state = state(&[(11, 1), (12, 2)]);
        state.node_id = NodeId::from_bits(number.into());
        state.data_path_addr = self.address(number);

        let encrypted = state.networks.get_mut(&network()).unwrap();
        encrypted.record.tunnel = Some(TunnelSpec::default());
        for (owner, number) in encrypted.endpoints.clone().keys().zip(1..) {
            Arc::make_mut(&mut encrypted.endpoints[owner]).node_addr = Some(self.address(number));
        }
        for &(number, key) in &self.keys {
            let address = Ipv4Addr::new(100, 64, 0, number);
            let peer = PeerRecord {
                network: network(),
                node: NodeId::from_bits(number.into()),
                node_addr: self.address(number),
                end: TunnelEnd { key, address },
            };
            encrypted.peers.insert(peer.node, peer);
        }
        state
    }

    async fn announce(&self, nodes: &[&Node]) {
        for node in nodes {
            let state = self.state(node.number);
            node.controller.apply_cluster(state).await.unwrap();
        }
    }

    fn assert_no_fragments(&self) {
        let script =
            "nstat -asz IpFragCreates Ip6FragCreates | awk '/^Ip/ { n += $2 } END { print n }'";
        for number in [1, 2] {
            assert_eq!(shell(&self.host(number), script), b"0\n");
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for number in [1, 2] {
            let _ = netns::unbind(&self.path(number));
        }
    }
}

struct Node {
    number: u8,
    options: NetworkOptions,
    controller: NetworkController,
}

impl Node {
    async fn open(site: &mut Site, number: u8, is_userland: bool) -> Self {
        let root = site.folder.path().join(number.to_string());
        let mut options = NetworkOptions::new(root.join("data"), root.join("run"));
        options.host_netns = Some(site.path(number));
        options.local.userland_wireguard = is_userland;
        // Only the test may repair, so that it can count the repairs.
        options.resync = Duration::from_secs(3600);
        let controller = NetworkController::open(options.clone()).await.unwrap();

        let node = Self {
            number,
            options,
            controller,
        };
        node.rotate(site, 0).await;
        node
    }

    async fn rotate(&self, site: &mut Site, generation: u64) {
        let key = self.controller.tunnel_key(generation).await.unwrap();
        site.keys.retain(|(number, _)| *number != self.number);
        site.keys.push((self.number, key));
    }

    async fn reopen(&mut self) {
        self.controller.shutdown().await;
        self.controller = NetworkController::open(self.options.clone()).await.unwrap();
        let live = ["box".to_owned()].into();
        self.controller.restore(&live).await.unwrap();
    }

    fn namespace(&self, name: &str) -> Namespace {
        Namespace::open(&self.options.exec_root.join("netns").join(name)).unwrap()
    }

    async fn start_sandbox(&self) -> Namespace {
        let controller = &self.controller;
        let created =
            controller.create_sandbox("box", SandboxOptions::default(), SandboxUser::Host);
        created.await.unwrap();
        let attachments = vec![attachment(10 + self.number, "box")];
        let attached = controller.attach_cluster("box", attachments, Vec::new());
        attached.await.unwrap();
        self.namespace("box")
    }

    fn backend(&self) -> String {
        let device = find_link(&self.namespace("transit"), "shoal-wg");
        device.unwrap().kind
    }

    fn companions(&self) -> Vec<i32> {
        companions_of(&self.options.exec_root)
    }

    async fn repairs(&self) -> u64 {
        let status = self.controller.resync().await;
        assert!(status.problems.is_empty(), "{status:?}");
        status.repaired
    }

    async fn purge(self, site: &Site) {
        self.controller.purge().await.unwrap();
        assert!(self.companions().is_empty());
        let bind = || UdpSocket::bind(("0.0.0.0", DEFAULT_PORT));
        site.host(self.number).enter(bind).unwrap().unwrap();
    }
}

/// The network namespaces of the two sandboxes.
struct Ends([Namespace; 2]);

impl Ends {
    fn address(end: usize, port: u16) -> SocketAddr {
        (addr(11 + end as u8), port).into()
    }

    /// Returns whether a datagram of full size from the end `from` reaches the other end in time.
    fn reaches(&self, from: usize, limit: Duration) -> bool {
        let bind = |end: usize| self.0[end].enter(|| UdpSocket::bind(Self::address(end, 7)));
        let [sender, receiver] = [from, 1 - from].map(|end| bind(end).unwrap().unwrap());
        let pause = Some(Duration::from_millis(100));
        receiver.set_read_timeout(pause).unwrap();

        let mtu = find_link(&self.0[from], "eth0").unwrap().mtu;
        let datagram = vec![7; mtu as usize - 28];
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline {
            // The error tells of an earlier datagram that found no socket.
            let _ = sender.send_to(&datagram, Self::address(1 - from, 7));
            if let Ok(length) = receiver.recv(&mut [0; 2000]) {
                return length == datagram.len();
            }
        }
        false
    }

    #[track_caller]
    fn assert_connected(&self, limit: Duration) {
        assert!(self.reaches(0, limit) && self.reaches(1, limit));
    }

    /// Sends 4 MB in each direction, which makes both ends use batches.
    fn assert_streams(&self) {
        let listener = self.0[1].enter(|| TcpListener::bind(Self::address(1, 0)));
        let listener = listener.unwrap().unwrap();
        let address = listener.local_addr().unwrap();
        let client = self.0[0].enter(|| TcpStream::connect_timeout(&address, patience(5)));
        let streams = [client.unwrap().unwrap(), listener.accept().unwrap().0];

        let sent: Vec<_> = (0..251).collect::<Vec<u8>>().repeat(16_000);
        for [mut from, mut to] in [[0, 1], [1, 0]].map(|ends| ends.map(|end| &streams[end])) {
            from.set_write_timeout(Some(patience(10))).unwrap();
            to.set_read_timeout(Some(patience(10))).unwrap();
            let mut received = vec![0; sent.len()];
            std::thread::scope(|scope| {
                scope.spawn(|| from.write_all(&sent).unwrap());
                to.read_exact(&mut received).unwrap();
            });
            assert!(received == sent, "the stream was changed");
        }
    }
}

/// Ends wireguard-go with a signal after which it removes its socket.
struct WireguardGo(Child);

impl Drop for WireguardGo {
    fn drop(&mut self) {
        let _ = rustix::process::kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

pub(crate) async fn the_fallback_talks_to_wireguard_go(host: Host) -> Host {
    let mut site = Site::new(true);
    let node = Node::open(&mut site, 1, true).await;
    let folder = site.folder.path().display().to_string();
    std::fs::write(site.folder.path().join("public"), site.keys[0].1).unwrap();

    let other = site.host(2);
    let name = format!("wg{}", std::process::id());
    let _running = WireguardGo(spawn(&other, &format!("exec wireguard-go -f {name} 2>&1")));
    let socket = PathBuf::from(format!("/var/run/wireguard/{name}.sock"));
    host.until("wireguard-go", async || socket.exists()).await;
    let (here, own, its) = (site.address(1), addr(11), addr(12));
    // Under Debian unstable, AppArmor keeps /usr/bin/wg from wireguard-go's socket. The profile
    // is tied to that path, so the test runs a copy.
    let script = format!(
        "cd {folder}; cp $(command -v wg) wg; key=$(./wg genkey)
        echo $key | ./wg set {name} private-key /dev/stdin listen-port {DEFAULT_PORT} \
            peer $(base64 public) endpoint [{here}]:{DEFAULT_PORT} allowed-ips 100.64.0.1/32
        ip addr add 100.64.0.2/24 dev {name}; ip link set {name} mtu 1420 up
        ip link add eth0 address 02:42:0a:4d:00:0c mtu 1370 type vxlan id 7700 \
            remote 100.64.0.1 dstport 4789
        ip addr add {its}/24 dev eth0; ip link set eth0 up
        ip neighbour add {own} lladdr 02:42:0a:4d:00:0b dev eth0
        echo $key | ./wg pubkey | base64 -d"
    );
    site.keys
        .push((2, shell(&other, &script).try_into().unwrap()));

    site.announce(&[&node]).await;
    let ends = Ends([node.start_sandbox().await, other]);
    ends.assert_connected(patience(10));
    ends.assert_streams();
    site.assert_no_fragments();
    node.purge(&site).await;
    host
}

pub(crate) async fn the_fallback_outlasts_daemons_companions_and_keys(host: Host) -> Host {
    live_through_changes(&host, Site::new(false), "tun").await;
    host
}

pub(crate) async fn the_kernels_wireguard_talks_to_the_fallback(host: Host) -> Host {
    for uses_ipv6 in [false, true] {
        live_through_changes(&host, Site::new(uses_ipv6), "wireguard").await;
    }
    host
}

/// The first node has a link of the kind `backend`, and the second uses the fallback.
async fn live_through_changes(host: &Host, mut site: Site, backend: &str) {
    let mut first = Node::open(&mut site, 1, backend == "tun").await;
    let mut second = Node::open(&mut site, 2, true).await;

    let bind = || UdpSocket::bind(("0.0.0.0", DEFAULT_PORT));
    let taken = site.host(1).enter(bind).unwrap().unwrap();
    let refusal = first.controller.apply_cluster(site.state(1)).await;
    let refusal = refusal.unwrap_err().message;
    assert!(
        refusal.contains("another program uses UDP port"),
        "{refusal}"
    );
    drop(taken);
    first.repairs().await;

    site.announce(&[&first, &second]).await;
    let ends = Ends([first.start_sandbox().await, second.start_sandbox().await]);
    assert_eq!([first.backend(), second.backend()], [backend, "tun"]);
    ends.assert_connected(AT_ONCE);
    ends.assert_streams();
    site.assert_no_fragments();

    // A device that is right is left alone, and a missing one comes back.
    let before = [first.repairs().await, second.repairs().await];
    assert_eq!([first.repairs().await, second.repairs().await], before);
    for damage in ["ip link del shoal-wg", "ip addr flush dev shoal-wg"] {
        let before = first.repairs().await;
        shell(&first.namespace("transit"), damage);
        assert!(first.repairs().await > before, "{damage}");
        ends.assert_connected(AT_ONCE);
    }

    // Either node may learn of a new key first.
    first.rotate(&mut site, 1).await;
    site.announce(&[&second, &first]).await;
    ends.assert_connected(AT_ONCE);
    second.rotate(&mut site, 1).await;
    site.announce(&[&second, &first]).await;
    ends.assert_connected(AT_ONCE);

    restart_everything(host, [&mut first, &mut second], &ends).await;

    site.keys.retain(|(number, _)| *number == 1);
    site.announce(&[&first]).await;
    assert!(!ends.reaches(1, Duration::from_millis(500)));

    drop(ends);
    first.purge(&site).await;
    second.purge(&site).await;
}

async fn restart_everything(host: &Host, [first, second]: [&mut Node; 2], ends: &Ends) {
    let before = second.companions();
    first.controller.shutdown().await;
    second.controller.shutdown().await;
    ends.assert_streams();
    first.reopen().await;
    second.reopen().await;
    assert_eq!(second.companions(), before);
    ends.assert_connected(AT_ONCE);

    let companion = Pid::from_raw(before[0]).unwrap();
    rustix::process::kill_process(companion, Signal::KILL).unwrap();
    ends.assert_connected(patience(4));

    let before = second.companions();
    second.options.program = host.folder.path().join("newer");
    std::fs::copy("/proc/self/exe", &second.options.program).unwrap();
    second.reopen().await;
    ends.assert_connected(AT_ONCE);
    host.until("the older companion ends", async || {
        let now = second.companions();
        now.len() == 1 && now != before
    })
    .await;
}
