//! Tests the failover against fake managers on loopback.

use std::convert::Infallible;
use std::future::pending;

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;
use crate::client::connection::{Body, full};
use crate::client::{Client, Daemons, status_of};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Working,
    Silent,
    /// Takes two seconds for each answer, as over a slow login.
    Slow,
    /// Closes each connection at its next request.
    Closing,
    /// Answers `/info`, and waits for a leader otherwise.
    Leaderless,
    /// Answers `/info`, and has given up the wait for a leader.
    Unavailable,
    Worker,
    OtherCluster,
    /// Works until it has received a write, and then enters the state.
    UntilWrite(&'static State),
}

struct Fake {
    name: usize,
    state: Mutex<State>,
    /// Method and path of each request.
    received: Mutex<Vec<String>>,
}

impl Fake {
    async fn answer(&self, method: Method, path: String) -> std::io::Result<http::Response<Body>> {
        self.received.lock().push(format!("{method} {path}"));
        let mut state = *self.state.lock();
        if let State::UntilWrite(next) = state
            && method == Method::POST
        {
            state = *next;
            *self.state.lock() = state;
        }

        if state == State::Slow {
            sleep(Duration::from_secs(2)).await;
        }

        let info = |id| json!({"Swarm": {"Cluster": {"ID": id}}});
        let (status, body) = match (state, path.trim_start_matches("/v1.51")) {
            (State::Silent, _) => pending().await,
            (State::Closing, _) => return Err(std::io::Error::other("closed")),
            (State::Worker, "/info") => (200, info("")),
            (State::OtherCluster, "/info") => (200, info("theirs")),
            (_, "/info") => (200, info("ours")),
            (_, "/containers/json" | "/shoal/v1/problems") => (200, json!(self.name)),
            (State::Leaderless, _) => pending().await,
            (State::Worker | State::Unavailable, _) => (503, json!({"message": "no leader"})),
            (_, "/nodes") => (200, json!([{"ID": "a"}])),
            (_, "/events") => return Ok(http::Response::new(endless())),
            _ => (200, json!(self.name)),
        };
        let response = http::Response::builder()
            .status(status)
            .header("api-version", "1.51");
        Ok(response.body(full(body.to_string().into())).unwrap())
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) -> Infallible {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let fake = Arc::clone(&self);
            let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
                let fake = Arc::clone(&fake);
                let method = request.method().clone();
                let path = request.uri().path().to_owned();
                async move { fake.answer(method, path).await }
            });
            let builder = hyper::server::conn::http1::Builder::new();
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    }
}

fn endless() -> Body {
    let first = futures::stream::iter([Ok(Frame::data(Bytes::from("{}")))]);
    StreamBody::new(first.chain(futures::stream::pending())).boxed_unsync()
}

struct Cluster {
    fakes: Vec<Arc<Fake>>,
    context: Managers,
    _folder: TempDir,
}

impl Cluster {
    async fn start(states: &[State]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut fakes = Vec::new();
        let mut named = Vec::new();
        for (name, state) in states.iter().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            named.push(format!("tcp://{}", listener.local_addr().unwrap()));

            let fake = Arc::new(Fake {
                name,
                state: Mutex::new(*state),
                received: Mutex::default(),
            });
            tokio::spawn(Arc::clone(&fake).serve(listener));
            fakes.push(fake);
        }

        let context = Managers {
            warn: |_| {},
            context: "prod".to_owned(),
            named,
            cluster: Some("ours".to_owned()),
            tls: None,
            memory_path: folder.path().join("managers.json"),
        };
        Self {
            fakes,
            context,
            _folder: folder,
        }
    }

    /// Returns the client of a new command.
    fn client(&self, scope: Scope) -> Client {
        Client::of_managers(self.context.clone(), scope).unwrap()
    }

    /// Returns a client that gives up a silent manager soon.
    fn impatient_client(&self) -> Client {
        let mut failover = Failover::new(self.context.clone(), Scope::Cluster).unwrap();
        failover.ping_period = Duration::from_millis(200);
        Client::of(Daemons::Managers(Arc::new(failover)))
    }

    fn set(&self, index: usize, state: State) {
        *self.fakes[index].state.lock() = state;
    }

    /// Returns the requests that a manager has received since the last call.
    fn received(&self, index: usize) -> Vec<String> {
        std::mem::take(&mut self.fakes[index].received.lock())
    }

    fn writes(&self, index: usize) -> usize {
        let received = self.received(index);
        received.iter().filter(|one| one.contains("POST")).count()
    }
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, work).await.unwrap()
}

/// Returns the index of the manager that answers a read of the cluster.
async fn reader(client: &Client) -> serde_json::Value {
    in_time(client.fetch("/services")).await.unwrap()
}

async fn write(client: &Client) -> anyhow::Result<serde_json::Value> {
    in_time(client.post("/services/create").json()).await
}

#[tokio::test]
async fn a_working_first_manager_is_the_only_one_that_is_asked() {
    let cluster = Cluster::start(&[State::Working; 3]).await;
    assert_eq!(write(&cluster.client(Scope::Cluster)).await.unwrap(), 0);
    assert!(cluster.received(1).is_empty() && cluster.received(2).is_empty());
}

#[tokio::test]
async fn a_single_manager_gets_one_request_before_the_command() {
    let cluster = Cluster::start(&[State::Working]).await;
    assert_eq!(reader(&cluster.client(Scope::Cluster)).await, 0);
    assert_eq!(cluster.received(0), ["GET /nodes", "GET /v1.51/services"]);
}

#[tokio::test]
async fn a_write_passes_over_a_failed_manager_which_the_next_command_does_not_try() {
    for state in [
        State::Silent,
        State::Closing,
        State::Leaderless,
        State::Unavailable,
        State::Worker,
        State::OtherCluster,
    ] {
        let cluster = Cluster::start(&[state, State::OtherCluster, State::Working]).await;
        let client = cluster.client(Scope::Cluster);
        assert_eq!(write(&client).await.unwrap(), 2, "{state:?}");
        assert_eq!(client.endpoint().to_string(), cluster.context.named[2]);
        assert_eq!([0, 1, 2].map(|index| cluster.writes(index)), [0, 0, 1]);

        assert_eq!(reader(&cluster.client(Scope::Cluster)).await, 2);
        assert!(cluster.received(0).is_empty(), "{state:?}");
    }
}

#[tokio::test]
async fn a_running_client_moves_with_its_reads() {
    for state in [
        State::Silent,
        State::Closing,
        State::Leaderless,
        State::Worker,
    ] {
        let cluster = Cluster::start(&[State::Working; 2]).await;
        let client = cluster.impatient_client();
        assert_eq!(reader(&client).await, 0);

        cluster.set(0, state);
        let (one, two) = tokio::join!(reader(&client), reader(&client));
        assert_eq!([one, two], [1, 1], "{state:?}");

        cluster.set(0, State::Working);
        cluster.set(1, state);
        assert_eq!(reader(&client).await, 0, "{state:?}");
    }
}

#[tokio::test]
async fn a_running_client_stays_with_a_slow_manager() {
    let cluster = Cluster::start(&[State::Working; 2]).await;
    let client = cluster.client(Scope::Cluster);
    assert_eq!(reader(&client).await, 0);

    cluster.set(0, State::Slow);
    assert_eq!(reader(&client).await, 0);
    sleep(PATIENCE).await;
    assert_eq!(write(&client).await.unwrap(), 0);
    assert!(cluster.received(1).is_empty());
}

#[tokio::test]
async fn a_write_after_a_pause_goes_to_a_manager_that_still_answers() {
    let cluster = Cluster::start(&[State::Working; 2]).await;
    let client = cluster.client(Scope::Cluster);
    assert_eq!(reader(&client).await, 0);

    cluster.set(0, State::Silent);
    sleep(PATIENCE).await;
    assert_eq!(write(&client).await.unwrap(), 1);
    assert_eq!(cluster.writes(0), 0);
}

#[tokio::test]
async fn a_write_that_may_have_arrived_is_not_repeated() {
    for (state, reason) in [
        (&State::Closing, "may have carried out the request"),
        (&State::Silent, "may have carried out the request"),
        (&State::Unavailable, "no leader"),
    ] {
        let cluster = Cluster::start(&[State::UntilWrite(state), State::Working]).await;
        let client = cluster.impatient_client();

        let error = write(&client).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{state:?}: {error}");
        assert_eq!(reader(&client).await, 1);
        assert_eq!([cluster.writes(0), cluster.writes(1)], [1, 0], "{state:?}");
    }
}

#[tokio::test]
async fn the_stream_of_a_silent_manager_fails() {
    let cluster = Cluster::start(&[State::Working; 2]).await;
    let client = cluster.impatient_client();
    let events = in_time(client.get("/events").send()).await.unwrap();

    cluster.set(0, State::Silent);
    assert!(in_time(events.into_body().collect()).await.is_err());
}

#[tokio::test]
async fn commands_for_an_engine_move_only_if_its_daemon_is_gone_and_never_midway() {
    let cluster = Cluster::start(&[State::Leaderless, State::Working]).await;
    assert_eq!(reader(&cluster.client(Scope::Cluster)).await, 1);

    let begun = cluster.client(Scope::Engine);
    assert_eq!(begun.fetch("/containers/json").await.unwrap(), 0);

    cluster.set(0, State::Closing);
    assert!(begun.fetch("/containers/json").await.is_err());

    let next = cluster.client(Scope::Engine);
    assert_eq!(next.fetch("/containers/json").await.unwrap(), 1);
}

#[tokio::test]
async fn commands_that_change_one_machine_never_move() {
    let cluster = Cluster::start(&[State::Closing, State::Working]).await;
    assert_eq!(reader(&cluster.client(Scope::Cluster)).await, 1);
    cluster.received(1);

    let client = cluster.client(Scope::FirstManager);
    let error = write(&client).await.unwrap_err().to_string();
    assert!(error.contains("context update prod --manager"), "{error}");
    assert!(cluster.received(1).is_empty());
}

#[tokio::test]
async fn the_first_manager_tells_the_cluster_of_a_new_context() {
    let mut cluster = Cluster::start(&[State::Working, State::OtherCluster]).await;
    cluster.context.cluster = None;
    assert_eq!(reader(&cluster.client(Scope::Cluster)).await, 0);

    cluster.set(0, State::Closing);
    let error = write(&cluster.client(Scope::Cluster)).await.unwrap_err();
    let [first, second] = [0, 1].map(|index| &cluster.context.named[index]);
    for line in [
        format!("{first}: error during connect"),
        format!("{second}: it manages another cluster, theirs"),
    ] {
        assert!(error.to_string().contains(&line), "{error}");
    }
    assert_eq!(cluster.writes(1), 0);
}

#[tokio::test]
async fn without_a_leader_the_first_manager_answers_unless_it_has_changed_clusters() {
    let cluster = Cluster::start(&[State::Unavailable; 2]).await;
    let client = cluster.client(Scope::Cluster);
    assert_eq!(client.fetch("/containers/json").await.unwrap(), 0);

    let error = client.fetch("/services").await.unwrap_err();
    assert_eq!(status_of(&error), Some(503));

    cluster.set(0, State::OtherCluster);
    assert!(write(&cluster.client(Scope::Cluster)).await.is_err());
    assert_eq!(cluster.writes(0), 0);
}

#[tokio::test]
async fn a_report_comes_from_a_manager_without_a_leader_only_if_none_has_one() {
    for (last, expected) in [(State::Silent, 2), (State::Working, 3)] {
        let states = [State::Closing, State::OtherCluster, State::Leaderless, last];
        let cluster = Cluster::start(&states).await;
        let client = cluster.client(Scope::Report);
        let answer = in_time(client.fetch("/shoal/v1/problems")).await;
        assert_eq!(answer.unwrap(), expected);
    }
}
