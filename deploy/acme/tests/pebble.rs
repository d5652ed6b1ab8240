//! Tests the steps of ACME against Pebble, the test server of Let's Encrypt, on loopback.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic, too")]

use std::process::Stdio;
use std::time::Duration;

use serde_json::json;
use shoal_acme::{Loss, Server, Session, local, register, self_check};
use shoal_proto::object::certificate::Account;
use shoal_proto::time::Timestamp;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

const HOST: &str = "shop.example";
const EXTERNAL_KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
/// The variables that name the program with renewal information, and the one that may lack it.
const NEWEST: &str = "SHOAL_PEBBLE";
const OF_SYSTEM: &str = "SHOAL_SYSTEM_PEBBLE";

struct Pebble {
    server: Server,
    /// The port at which Pebble asks for challenges.
    http_port: u16,
    folder: TempDir,
    _processes: [Child; 2],
}

/// Returns different ports, which were free a moment ago.
fn free_ports<const N: usize>() -> [u16; N] {
    let listeners = [(); N].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    listeners
        .each_ref()
        .map(|one| one.local_addr().unwrap().port())
}

async fn until_open(port: u16) {
    let open = async {
        while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), open).await;
    assert!(result.is_ok(), "nothing listens on port {port}");
}

/// Starts a DNS server that has the loopback address for every name.
async fn start_dns(pebble: &str, port: u16, management_port: u16) -> Child {
    let program = format!("{pebble}-challtestsrv");
    let help = Command::new(&program).arg("-h").output().await.unwrap();
    let flags: &[_] = match String::from_utf8_lossy(&help.stderr).contains("-dnsserver") {
        true => &["-doh=", "-dnsserver"],
        false => &["-dns01"],
    };

    let mut dns = Command::new(program);
    dns.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]);
    dns.arg(format!("-management=127.0.0.1:{management_port}"));
    dns.args(flags).arg(format!("127.0.0.1:{port}"));
    dns.stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

impl Pebble {
    async fn start(variable: &str, needs_external_account: bool) -> Self {
        let program = std::env::var(variable);
        let program = program.unwrap_or_else(|_| panic!("{variable} is not set: use tests/run"));
        let [port, http_port, dns_port, management_port] = free_ports();
        let now = Timestamp::ZERO.after(std::time::UNIX_EPOCH.elapsed().unwrap());
        let root = local::authority(now).unwrap();
        let (pair, _) = local::issue(&root, "localhost", now).unwrap();

        let folder = tempfile::tempdir().unwrap();
        let config = json!({"pebble": {
            "listenAddress": format!("127.0.0.1:{port}"),
            "certificate": "pair.pem",
            "privateKey": "pair.pem",
            "httpPort": http_port,
            "retryAfter": {"authz": 1, "order": 1},
            "externalAccountBindingRequired": needs_external_account,
            "externalAccountMACKeys": {"id": EXTERNAL_KEY},
        }});
        std::fs::write(folder.path().join("config"), config.to_string()).unwrap();
        std::fs::write(folder.path().join("pair.pem"), pair.chain.0 + &pair.key.0).unwrap();

        let dns = start_dns(&program, dns_port, management_port).await;
        let pebble = Command::new(program)
            .args([
                "-config=config",
                &format!("-dnsserver=127.0.0.1:{dns_port}"),
            ])
            .env("PEBBLE_VA_NOSLEEP", "1")
            .env("PEBBLE_WFE_NONCEREJECT", "0")
            .env("PEBBLE_AUTHZREUSE", "0")
            .current_dir(&folder)
            .stdout(std::fs::File::create(folder.path().join("log")).unwrap())
            .kill_on_drop(true)
            .spawn();
        until_open(port).await;
        until_open(dns_port).await;

        let directory = format!("https://localhost:{port}/dir");
        Self {
            server: Server::new(&directory, Some(&root.chain.0)).unwrap(),
            http_port,
            folder,
            _processes: [dns, pebble.unwrap()],
        }
    }

    /// Returns a new session each time, as a new leader has it.
    async fn session(&self, account: &Account) -> Session {
        Session::open(&self.server, account).await.unwrap()
    }

    /// Answers challenges as a node does.
    async fn answer(&self, thumbprint: &str) -> JoinHandle<()> {
        let listener = TcpListener::bind(("127.0.0.1", self.http_port)).await;
        let listener = listener.unwrap();
        let thumbprint = thumbprint.to_owned();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|size| size > 2) {}
                let path = head.split(' ').nth(1).unwrap_or_default();
                let token = path.trim_start_matches("/.well-known/acme-challenge/");
                let answer = format!("HTTP/1.0 200 OK\r\n\r\n{token}.{thumbprint}");
                drop(stream.write_all(answer.as_bytes()).await);
            }
        })
    }

    fn logged(&self, text: &str) -> usize {
        let log = std::fs::read_to_string(self.folder.path().join("log"));
        log.unwrap().matches(text).count()
    }
}

#[tokio::test]
async fn an_order_gives_one_certificate_wherever_it_is_interrupted() {
    for variable in [NEWEST, OF_SYSTEM] {
        let pebble = Pebble::start(variable, false).await;
        let account = register(&pebble.server, "", None).await.unwrap();
        pebble.answer(&account.thumbprint).await;
        let order = pebble.session(&account).await.order(HOST, None).await;
        let order = order.unwrap();

        // The leader dies once the authority has the challenge, and the next one once it has signed.
        for milestone in ["Pulled a task", "Issued certificate"] {
            let session = pebble.session(&account).await;
            let reached = async {
                while pebble.logged(milestone) == 0 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::select! {
                () = reached => {}
                result = session.complete(HOST, &order) => drop(result.unwrap()),
            }
        }

        let session = pebble.session(&account).await;
        let (pair, _) = session.complete(HOST, &order).await.unwrap();
        assert_eq!(pair.key, order.key);
        assert_eq!(pebble.logged("Issued certificate"), 1);

        // A server without renewal information renews, too.
        session.window(&pair).await.unwrap();
        let renewal = session.order(HOST, Some(&pair)).await.unwrap();
        assert_ne!(session.complete(HOST, &renewal).await.unwrap().0, pair);
    }
}

#[tokio::test]
async fn a_certificate_is_replaced_in_its_window_and_again_after_a_restore() {
    let pebble = Pebble::start(NEWEST, false).await;
    let account = register(&pebble.server, "", None).await.unwrap();
    pebble.answer(&account.thumbprint).await;
    let session = pebble.session(&account).await;
    let order = session.order(HOST, None).await.unwrap();
    let (pair, facts) = session.complete(HOST, &order).await.unwrap();

    let window = session.window(&pair).await.unwrap().unwrap();
    assert!(facts.not_before < window.start && window.end <= facts.not_after);
    for _ in 0..2 {
        let renewal = session.order(HOST, Some(&pair)).await.unwrap();
        session.complete(HOST, &renewal).await.unwrap();
    }
    assert_eq!(pebble.logged("Issued certificate"), 3);
    // The second replacement was refused, and ordered anew.
    assert_eq!(pebble.logged("POST /order-plz"), 4);
}

#[tokio::test]
async fn a_failed_validation_is_explained() {
    let pebble = Pebble::start(NEWEST, false).await;
    let account = register(&pebble.server, "", None).await.unwrap();
    let session = pebble.session(&account).await;
    let check = |thumbprint| self_check("127.0.0.1", pebble.http_port, thumbprint);

    let order = session.order(HOST, None).await.unwrap();
    // The second time, the order is invalid from the start.
    for _ in 0..2 {
        let error = session.complete(HOST, &order).await.unwrap_err();
        assert_eq!(error.loss, Loss::Validation, "{error}");
        assert!(error.message.contains("connection refused"), "{error}");
    }
    assert!(check("own").await.ends_with("takes no connection"));

    pebble.answer("other").await;
    assert!(check("own").await.contains("is another server"));
    assert_eq!(check("other").await, "");
}

#[tokio::test]
async fn an_account_is_bound_to_an_external_one_and_changes_its_contact() {
    let pebble = Pebble::start(NEWEST, true).await;
    let error = register(&pebble.server, "", None).await.unwrap_err();
    assert!(error.message.contains("externalAccountRequired"), "{error}");

    let external = format!("id:{EXTERNAL_KEY}\n");
    let account = register(&pebble.server, "a@shop.example", Some(&external)).await;
    let session = pebble.session(&account.unwrap()).await;
    session.set_contact("b@shop.example").await.unwrap();
    assert!(session.set_contact("@").await.is_err());
    session.set_contact("").await.unwrap();
}
