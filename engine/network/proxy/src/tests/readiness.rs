//! The readiness check, and tables without keys.

use tokio::time::Instant;

use super::*;
use crate::protocol::Standing;

const PLAIN: &str = "http://shop.test:1";
const SECURE: &str = "shop.test:1";
const READY: &str = "200 ready";
const CUT_OFF: &str = "503 no manager, and no task in reach";
/// Half of the promised time, because `within` allows twice its argument.
const LIMIT: Duration = Duration::from_secs(15);

fn serving(routes: &str, ports: &[u16]) -> Table {
    let mut table = table(routes, ports);
    table.settings.serves = true;
    table
}

fn keyless(mut table: Table) -> Table {
    table.settings.hop = None;
    table.lacks_keys = true;
    table
}

impl Node {
    fn watching(table: Table) -> Self {
        let node = Self::start(table);
        tokio::spawn(crate::readiness::watch(Arc::clone(&node.server)));
        node
    }

    fn tell(&self, is_current: bool, is_shutting_down: bool) {
        let standing = Standing {
            is_current,
            is_shutting_down,
        };
        self.server.readiness.note(standing, Instant::now());
    }

    /// Asks without a host, as many balancers do.
    async fn readiness(&self) -> String {
        let stream = self.write("GET /.well-known/shoal/ready HTTP/1.0\r\n\r\n");
        let answer = rest(stream.await).await;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        format!("{} {}", &head[9..12], body.trim_end())
    }

    /// Lets time pass, and fails unless the answer comes within 30 s.
    async fn until_readiness(&self, expected: &str) {
        for _ in 0..30 {
            if self.readiness().await == expected {
                return;
            }
            pass_a_second().await;
        }
        assert_eq!(self.readiness().await, expected);
    }
}

async fn pass_a_second() {
    // Real time, in which connections on loopback complete.
    tokio::time::sleep(Duration::from_millis(10)).await;
    skip(Duration::from_secs(1)).await;
}

#[tokio::test]
async fn a_broken_service_fails_the_check_only_while_the_table_is_stale() {
    let (socket, port) = refusing();
    let node = Node::watching(serving(PLAIN, &[port]));
    assert_eq!(node.readiness().await, CUT_OFF, "nothing is known yet");

    // Each pause is as long as a slow election.
    for _ in 0..3 {
        node.tell(true, false);
        for _ in 0..8 {
            pass_a_second().await;
            assert_eq!(node.readiness().await, READY);
        }
    }

    node.tell(true, false);
    node.until_readiness(CUT_OFF).await;
    let task = Task::on(socket.listen(8).unwrap());
    node.until_readiness(READY).await;
    assert!(task.requests().is_empty());
}

#[tokio::test]
async fn one_task_in_reach_is_enough_and_a_current_table_costs_no_connection() {
    let closed = [refusing(), refusing()];
    let task = Task::start().await;
    let node = Node::watching(serving(PLAIN, &[closed[0].1, task.port, closed[1].1]));
    for _ in 0..10 {
        node.tell(true, false);
        pass_a_second().await;
    }
    assert_eq!(task.seen.borrow().all_connections, 0);

    for _ in 0..40 {
        node.tell(false, false);
        pass_a_second().await;
        assert_eq!(node.readiness().await, READY);
    }
    assert!((1..=12).contains(&task.seen.borrow().all_connections));
}

#[tokio::test]
async fn another_proxy_without_its_task_is_not_enough() {
    let pair = self_signed(hop::NAME);
    let (socket, port) = refusing();
    let back = Node::start(hop::near(&[port], &pair));
    let mut table = hop::far(port, &back, Some(&pair));
    table.settings.serves = true;
    let front = Node::watching(table);
    front.tell(true, false);
    front.until_readiness(CUT_OFF).await;

    let _task = Task::on(socket.listen(8).unwrap());
    front.until_readiness(READY).await;
    back.server.set_table(hop::near(&[], &pair));
    front.until_readiness(CUT_OFF).await;
}

#[tokio::test]
async fn a_drain_and_a_shutdown_fail_the_check_while_requests_are_served() {
    let task = Task::start().await;
    let mut table = serving(SECURE, &[task.port]);
    table.settings.is_draining = true;
    let node = Node::start(table);
    node.tell(true, false);
    assert_eq!(node.readiness().await, "503 draining");
    assert_eq!(node.client(true).await.ask("GET", "/").await.0, 200);

    node.tell(true, true);
    node.server.set_table(serving(SECURE, &[task.port]));
    assert_eq!(node.readiness().await, "503 shutting down");
    assert_eq!(node.client(true).await.ask("GET", "/").await.0, 200);
}

#[tokio::test]
async fn without_keys_only_https_routes_fail_the_check() {
    let task = Task::start().await;
    let node = Node::watching(keyless(serving(PLAIN, &[task.port])));
    node.until_readiness(READY).await;
    assert!(node.server.keys().are_missing);

    let secure = serving(SECURE, &[task.port]);
    node.server.set_table(keyless(secure.clone()));
    let refusal = "503 no manager, and no keys for HTTPS";
    assert_eq!(node.readiness().await, refusal);

    node.server.set_table(secure.clone());
    node.server.set_table(keyless(secure));
    assert_eq!(node.readiness().await, READY);
    assert!(!node.server.keys().are_missing);
}

#[tokio::test]
async fn a_table_without_keys_keeps_the_hop_and_never_replaces_it() {
    let pair = self_signed(hop::NAME);
    let task = Task::start().await;
    let back = Node::start(hop::near(&[task.port], &pair));
    let table = hop::far(task.port, &back, Some(&pair));

    let rebooted = Node::start(keyless(table.clone()));
    let mut client = rebooted.client(true).await;
    assert_eq!(within(LIMIT, client.ask("GET", "/")).await.0, 503);
    assert_eq!(task.seen.borrow().all_connections, 0);

    let survivor = Node::start(table.clone());
    survivor.server.set_table(keyless(table));
    assert_eq!(survivor.client(true).await.ask("GET", "/").await.0, 200);
}

#[tokio::test]
async fn an_expired_certificate_is_taken_and_reported() {
    let mut params = rcgen::CertificateParams::new([HOST.to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let mut record = CertificateRecord {
        host: "*.shop.test".into(),
        ..CertificateRecord::default()
    };
    record.pair.chain.0 = certificate.pem();
    record.pair.key.0 = key.serialize_pem();

    let node = Node::start(Table::default());
    assert!(
        node.server
            .certificates
            .replace(&[record.into()])
            .is_empty()
    );
    let expected = ("*.shop.test".to_owned(), certificate.der().to_vec());
    assert_eq!(node.server.keys().certificates, [expected]);
}
