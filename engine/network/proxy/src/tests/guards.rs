//! The options `allow` and `password`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_proto::network::route::{CLOSED_PATH, Gate, Guard, parse_users};

use super::*;

/// Returns a table as the manager sends it. A route with a password has the user `ann`.
fn guarded(routes: &str, port: u16, password: &str) -> Table {
    let file = format!("ann:{}", bcrypt::hash(password, 4).unwrap());
    let mut table = table(routes, &[port]);
    let service = &mut table.services[0];
    for (index, route) in service.routes.iter_mut().enumerate() {
        let users = route
            .password
            .as_ref()
            .map(|_| parse_users(file.as_bytes()).unwrap());
        let allowed = route.allowed.clone();
        let path = std::mem::replace(&mut route.path, CLOSED_PATH.into());
        let guard = Guard { allowed, users };
        service.gates.insert(index, Gate { path, guard });
    }
    table
}

fn login(text: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(text))
}

/// `url` has no scheme.
async fn send(node: &Node, url: &str, headers: &str) -> TcpStream {
    let (host, path) = url.split_once('/').unwrap();
    let start = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close");
    node.write(&format!("{start}\r\n{headers}\r\n")).await
}

async fn status(node: &Node, url: &str, headers: &str) -> u16 {
    rest(send(node, url, headers).await).await[9..12]
        .parse()
        .unwrap()
}

#[tokio::test]
async fn only_allowed_visitors_pass_however_they_spell_the_path() {
    let task = Task::start().await;
    let routes = "http://a.test:1 http://a.test/admin:1,allow=192.0.2.0/24 \
                  http://a.test/near:1,allow=127.0.0.1";
    let mut table = guarded(routes, task.port, "");
    let node = Node::start(table.clone());
    let claim = "X-Forwarded-For: 192.0.2.1\r\n";
    for (path, expected) in [
        ("", 200),
        ("near", 200),
        ("Administrator", 200),
        ("admin", 403),
        ("admin/x", 403),
        ("ADMIN/x", 400),
        ("admin./x", 400),
        ("admin%20", 400),
        ("./admin", 400),
        (".%2F%41dmin", 400),
    ] {
        let found = status(&node, &format!("a.test/{path}"), claim).await;
        assert_eq!(found, expected, "{path}");
    }

    table.settings.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()];
    node.server.set_table(table);
    assert_eq!(status(&node, "a.test/admin", claim).await, 200);
    let forged = "X-Forwarded-For: 192.0.2.1, 198.51.100.1\r\n";
    assert_eq!(status(&node, "a.test/admin", forged).await, 403);
}

#[tokio::test]
async fn only_the_present_password_passes_and_the_task_does_not_see_it() {
    let task = Task::start().await;
    let route = "http://a.test:1,password=staff";
    let node = Node::start(guarded(route, task.port, "se:cret"));
    let answer = rest(send(&node, "a.test/", "").await).await;
    assert!(answer.contains(" 401 ") && answer.contains("www-authenticate: Basic"));

    for _ in 0..2 {
        let answer = rest(send(&node, "a.test/", &login("ann:se:cret")).await).await;
        assert!(answer.contains(" 200 ") && !answer.contains("authorization"));
        for wrong in ["ann:wrong", "ann:", "ann", "bob:se:cret", ":se:cret"] {
            assert_eq!(status(&node, "a.test/", &login(wrong)).await, 401);
        }
    }
    assert_eq!(task.requests().len(), 2);

    node.server.set_table(guarded(route, task.port, "new"));
    assert_eq!(status(&node, "a.test/", &login("ann:se:cret")).await, 401);
    assert_eq!(status(&node, "a.test/", &login("ann:new")).await, 200);
}

#[tokio::test]
async fn an_open_route_gets_only_the_logins_of_other_users() {
    let task = Task::start().await;
    let routes = "http://a.test:1 http://a.test/admin:1,password=staff";
    let node = Node::start(guarded(routes, task.port, "secret"));
    for (user, is_passed) in [("ann:secret", false), ("bob:own", true)] {
        let answer = rest(send(&node, "a.test/", &login(user)).await).await;
        assert_eq!(answer.contains("authorization"), is_passed, "{answer}");
    }
}

#[tokio::test]
async fn slow_checks_are_bounded_and_delay_no_other_host() {
    let task = Task::start().await;
    let routes = "http://slow.test:1,password=staff http://b.test:1,password=staff";
    let mut table = guarded(routes, task.port, "secret");
    let slow = table.services[0].gates.get_mut(&0).unwrap();
    for hash in slow.guard.users.as_mut().unwrap().values_mut() {
        hash.0 = hash.0.replace("$04$", "$17$");
    }

    let node = Node::start(table);
    let guess = login("ann:guess");
    let first = send(&node, "slow.test/", &guess).await;
    assert_eq!(status(&node, "b.test/", &login("ann:secret")).await, 200);
    assert!(
        first.try_read(&mut [0]).is_err(),
        "the slow check has ended"
    );

    let waiting = status(&node, "slow.test/", &guess);
    assert_eq!(within(limits::LOGIN_WAIT, waiting).await, 429);
}

#[tokio::test]
async fn a_proxy_that_cannot_enforce_a_guard_answers_only_challenges() {
    let task = Task::start().await;
    let routes = "http://a.example.com:1 a.example.com/admin:1,password=staff";
    let mut whole = guarded(routes, task.port, "secret");
    whole.settings.acme_thumbprint = Some("print".into());
    let mut wildcard = table("http://*.example.com:1", &[task.port]).services;
    wildcard[0].id = ServiceId::from_bits(2);
    whole.services.append(&mut wildcard);

    let mut of_older_release = whole.clone();
    of_older_release.services[0].gates.clear();
    let mut after_boot = whole.clone();
    after_boot.lacks_keys = true;
    after_boot.services[0]
        .gates
        .get_mut(&1)
        .unwrap()
        .guard
        .users = Some([].into());

    let challenge = "a.example.com/.well-known/acme-challenge/token";
    for (table, expected) in [(&whole, 200), (&of_older_release, 404), (&after_boot, 503)] {
        let node = Node::start(table.clone());
        assert_eq!(status(&node, "a.example.com/", "").await, expected);
        assert_eq!(status(&node, "b.example.com/", "").await, 200);
        let answer = rest(send(&node, challenge, "").await).await;
        assert!(answer.ends_with("token.print"), "{answer}");
    }

    let survivor = Node::start(whole);
    survivor.server.set_table(after_boot);
    assert_eq!(status(&survivor, "a.example.com/", "").await, 200);
}
