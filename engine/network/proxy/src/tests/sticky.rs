//! The cookie of sticky routes.

use proptest::prelude::*;

use super::*;
use crate::check_cookie;

const ROUTE: &str = "shop.test:1,sticky";

/// Returns the cookie that the answer sets, with its attributes.
async fn visit(client: &mut Client, cookie: &str) -> Option<String> {
    let pair = cookie.split(';').next().unwrap();
    let request = Request::get("/").header("cookie", format!("a=1; {pair}; b=2"));
    let response = client.send(request.body(text("")).unwrap()).await;
    let line = response.headers().get("set-cookie").cloned();
    assert_eq!(read(response).await.0, 200);
    line.map(|line| line.to_str().unwrap().to_owned())
}

#[tokio::test]
async fn a_browser_keeps_its_task_on_every_node_until_the_task_leaves() {
    let [first, second] = [Task::start().await, Task::start().await];
    let node = Node::start(table(ROUTE, &[first.port]));
    let mut client = node.client(true).await;
    let cookie = visit(&mut client, "").await.unwrap();
    assert!(cookie.ends_with("; Path=/; HttpOnly; Secure; SameSite=None"));

    let other = Node::start(table(ROUTE, &[second.port, first.port]));
    let mut elsewhere = other.client(false).await;
    for _ in 0..20 {
        assert_eq!(visit(&mut elsewhere, &cookie).await, None);
    }
    assert!(second.requests().is_empty());

    node.server.set_table(table(ROUTE, &[second.port]));
    let next = visit(&mut client, &cookie).await.unwrap();
    assert_ne!(next, cookie);
    assert_eq!(visit(&mut elsewhere, &next).await, None);
    assert_eq!(second.requests().len(), 2);
}

#[tokio::test]
async fn a_cookie_yields_if_its_task_refuses_or_is_silent() {
    let [first, second] = [Task::start().await, Task::start().await];
    let node = Node::start(table(ROUTE, &[first.port]));
    let mut client = node.client(true).await;
    let cookie = visit(&mut client, "").await.unwrap();

    let (_socket, closed) = refusing();
    let mut refuses = table(ROUTE, &[first.port, second.port]);
    let mut is_silent = refuses.clone();
    refuses.services[0].tasks[0].ports = vec![closed];
    is_silent.services[0].tasks[0].is_silent = true;
    for table in [refuses, is_silent] {
        node.server.set_table(table);
        assert_ne!(visit(&mut client, &cookie).await.unwrap(), cookie);
    }
}

#[tokio::test]
async fn a_new_task_gets_its_share_of_new_browsers() {
    let [old, canary] = [Task::start().await, Task::start().await];
    let node = Node::start(table(ROUTE, &[old.port, canary.port]));
    let mut client = node.client(true).await;
    for _ in 0..200 {
        assert!(visit(&mut client, "").await.is_some());
    }
    assert!((50..150).contains(&canary.requests().len()));
}

proptest! {
    #[test]
    fn only_a_whole_cookie_names_a_task(text in "(@|;| |=|\\+|x|é|0123456789abcdeF|0123456789abcde){0,8}") {
        let is_own = |pair: &str| {
            let value = pair.trim().strip_prefix('@');
            value.is_some_and(|value| value == "0123456789abcdeF")
        };
        prop_assert_eq!(check_cookie(text.as_bytes()).is_some(), text.split(';').any(is_own));
    }
}
