//! Retries, waiting and draining.

use super::*;

const ROUTE: &str = "shop.test:1";

#[tokio::test]
async fn a_refused_post_goes_to_another_task_and_the_refusal_is_counted() {
    let task = Task::start().await;
    let (_socket, closed) = refusing();
    let node = Node::start(table(ROUTE, &[closed, task.port]));
    let mut client = node.client(true).await;
    for _ in 0..40 {
        let (status, seen) = client.ask("POST", "/").await;
        assert!(status == 200 && seen.ends_with("order"));
    }

    assert_eq!(node.attempts(task.port), (40, 0));
    assert_eq!(
        (node.counts().clients.requests, node.counts().clients.errors),
        (40, 0)
    );
}

#[tokio::test]
async fn refusals_count_against_a_task_only_after_its_time_to_start() {
    let (_socket, closed) = refusing();
    let node = Node::start(table(ROUTE, &[closed]));
    for errors in [0, 1] {
        let mut client = node.client(true).await;
        let (status, text) = within(limits::WAIT, client.ask("GET", "/")).await;
        assert!(status == 503 && text.contains("the route's port"), "{text}");
        assert_eq!(node.attempts(closed), (errors, errors));

        tokio::time::pause();
        tokio::time::advance(limits::STARTUP).await;
        tokio::time::resume();
    }
}

#[tokio::test]
async fn only_safe_requests_without_a_body_arrive_twice() {
    for (method, body, arrivals) in [
        ("GET", "", 2),
        ("HEAD", "", 2),
        ("OPTIONS", "", 2),
        ("GET", "query", 1),
        ("POST", "", 1),
        ("POST", "order", 1),
        ("DELETE", "", 1),
    ] {
        let tasks = [
            Task::start().await,
            Task::start().await,
            Task::start().await,
        ];
        let node = Node::start(table(ROUTE, &tasks.each_ref().map(|task| task.port)));
        let request = Request::builder()
            .method(method)
            .uri("/crash")
            .body(text(body));
        let response = node.client(true).await.send(request.unwrap()).await;

        assert_eq!(response.status(), 502);
        let reached = tasks.iter().map(|task| task.requests().len());
        assert_eq!(reached.clone().max(), Some(1));
        assert_eq!(reached.sum::<usize>(), arrivals, "{method} {body}");
        assert_eq!(node.counts().clients.errors, 1);
    }
}

#[tokio::test]
async fn a_request_waits_for_the_first_task() {
    let node = Node::start(table(ROUTE, &[]));
    let task = Task::start().await;
    let mut client = node.client(false).await;
    let start = async {
        node.until_a_request_waits().await;
        skip(limits::WAIT / 2).await;
        node.server.set_table(table(ROUTE, &[task.port]));
    };
    let ((status, _), ()) = tokio::join!(client.ask("POST", "/"), start);
    assert_eq!((status, task.requests().len()), (200, 1));
}

#[tokio::test]
async fn a_request_waits_longer_for_a_task_that_is_starting() {
    let mut starting = table(ROUTE, &[]);
    starting.services[0].is_starting = true;
    let node = Node::start(starting.clone());
    let task = Task::start().await;
    let mut client = node.client(true).await;
    let start = async {
        node.until_a_request_waits().await;
        skip(limits::WAIT * 2).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
        node.server.set_table(table(ROUTE, &[task.port]));
    };
    assert_eq!(tokio::join!(client.ask("POST", "/"), start).0.0, 200);

    node.server.set_table(starting);
    let (status, _) = within(limits::WAIT_FOR_START, client.ask("GET", "/")).await;
    assert_eq!(status, 503);
}

#[tokio::test]
async fn a_request_tries_until_its_task_listens() {
    let (socket, port) = refusing();
    let node = Node::start(table(ROUTE, &[port]));
    let mut client = node.client(false).await;
    let start = async {
        for _ in 0..10 {
            node.until_a_request_waits().await;
            skip(limits::LONGEST_PAUSE).await;
        }
        Task::on(socket.listen(8).unwrap())
    };
    let ((status, _), _task) = tokio::join!(client.ask("POST", "/"), start);
    assert_eq!((status, node.attempts(port)), (200, (1, 0)));
}

#[tokio::test]
async fn waiting_has_an_end() {
    let (_socket, closed) = refusing();
    for ports in [&[][..], &[closed]] {
        let node = Node::start(table(ROUTE, ports));
        let mut client = node.client(true).await;
        assert_eq!(within(limits::WAIT, client.ask("GET", "/")).await.0, 503);
        assert_eq!(node.counts().clients.errors, 1);
    }
}

#[tokio::test]
async fn a_silent_task_is_an_error_but_a_client_that_leaves_is_none() {
    let (node, task) = Node::with_task("http://shop.test:1").await;
    let leaving = node
        .write("GET /hang HTTP/1.1\r\nHost: shop.test\r\n\r\n")
        .await;
    task.until(|seen| seen.requests.len() == 1).await;
    drop(leaving);
    task.until(|seen| seen.open_connections == 0).await;
    assert_eq!(node.attempts(task.port), (0, 0));

    let mut client = node.client(true).await;
    let pass = async {
        task.until(|seen| seen.requests.len() == 2).await;
        skip(limits::ANSWER).await;
    };
    assert_eq!(tokio::join!(client.ask("GET", "/hang"), pass).0.0, 504);
    assert_eq!(node.attempts(task.port), (1, 1));
}

#[tokio::test]
async fn a_leaving_task_loses_idle_connections_at_once_and_finishes_its_requests() {
    for routes in [ROUTE, "shop.test:1,h2c"] {
        let (node, task) = Node::with_task(routes).await;
        let mut client = node.client(true).await;
        let (mut sender, request) = streamed("/echo");
        let mut response = client.send(request).await;
        client.ask("GET", "/").await;

        let next = Task::start().await;
        node.server.set_table(table(routes, &[next.port]));
        task.until(|seen| seen.open_connections == 1).await;
        client.ask("GET", "/").await;
        assert_echoes(&mut sender, &mut response).await;
        drop(sender);
        read(response).await;
        task.until(|seen| seen.open_connections == 0).await;

        assert_eq!(
            (node.attempts(task.port), next.requests().len()),
            ((2, 0), 1)
        );
        skip(limits::COUNTERS_KEPT).await;
        assert_eq!(
            Vec::from_iter(node.counts().tasks.into_keys()),
            [task_id(next.port)]
        );
    }
}

#[tokio::test]
async fn a_closed_listener_loses_no_request_of_an_idle_client() {
    let (mut node, _task) = Node::with_task(ROUTE).await;
    let mut idle = node.client(false).await;
    idle.ask("GET", "/").await;
    let mut multiplexed = node.client(true).await;
    let (mut sender, request) = streamed("/echo");
    let mut open = multiplexed.send(request).await;

    for listener in node.listeners.drain(..) {
        listener.close().await;
    }
    assert!(TcpStream::connect(node.https).await.is_err());
    skip(limits::STALL / 2).await;
    let last = idle
        .send(Request::post("/").body(text("order")).unwrap())
        .await;
    assert_eq!(last.headers()["connection"], "close");
    assert_eq!(read(last).await.0, 200);

    assert_echoes(&mut sender, &mut open).await;
    drop(sender);
    read(open).await;
    let closed = async {
        while node.server.has_connections() {
            tokio::task::yield_now().await;
        }
    };
    within(limits::GOODBYE, closed).await;
}

#[tokio::test]
async fn silent_tasks_get_requests_only_if_all_are_silent() {
    let tasks = [Task::start().await, Task::start().await];
    let mut table = table("shop.test:1", &[tasks[0].port, tasks[1].port]);
    table.services[0].tasks[0].is_silent = true;
    let node = Node::start(table.clone());
    let mut client = node.client(true).await;
    for _ in 0..20 {
        assert_eq!(client.ask("POST", "/").await.0, 200);
    }
    assert!(tasks[0].requests().is_empty());

    table.services[0].tasks[1].is_silent = true;
    node.server.set_table(table);
    assert_eq!(client.ask("POST", "/").await.0, 200);
}
