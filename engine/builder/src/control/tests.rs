//! Clients of the services over a connection in memory, with a worker that runs no real processes.

use std::time::Duration;

use futures::StreamExt;
use shoal_buildkit::content::{InfoRequest, ReadContentRequest};
use shoal_buildkit::control::{
    BuildHistoryEvent, BuildHistoryRequest, SolveRequest, StatusRequest, UpdateBuildHistoryRequest,
};
use shoal_buildkit::gateway::exec_message::Input;
use shoal_buildkit::gateway::result::Result as Outcome;
use shoal_buildkit::gateway::{self, ReadFileRequest, ReturnRequest, StatFileRequest};
use shoal_buildkit::rpc;
use tokio::time::timeout;
use tonic::{Code, Request};

use prost::Message;

pub(crate) mod world;

use world::{Client, World, file, process};

fn solve(id: &str) -> SolveRequest {
    SolveRequest {
        r#ref: id.to_owned(),
        ..SolveRequest::default()
    }
}

fn status(id: &str) -> StatusRequest {
    StatusRequest {
        r#ref: id.to_owned(),
    }
}

/// Names the build of a call to the gateway.
fn of<T>(id: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let id = id.parse().unwrap();
    request
        .metadata_mut()
        .insert("buildkit-controlapi-buildid", id);
    request
}

async fn history(client: &mut Client, filter: &str) -> Vec<BuildHistoryEvent> {
    let request = BuildHistoryRequest {
        early_exit: true,
        filter: vec![filter.to_owned()],
        ..BuildHistoryRequest::default()
    };
    let events = client.control.listen_build_history(request).await.unwrap();
    events.into_inner().map(Result::unwrap).collect().await
}

#[tokio::test]
async fn a_client_drives_its_build() {
    let world = World::new();
    let client = world.client().await;
    // The calls arrive in any order.
    let mut control = client.control.clone();
    let messages = tokio::spawn(async move {
        let messages = control.status(status("one")).await.unwrap().into_inner();
        messages.map(Result::unwrap).collect::<Vec<_>>().await
    });
    let mut control = client.control.clone();
    let build = tokio::spawn(async move { control.solve(solve("one")).await });

    let mut gateway = client.gateway.clone();
    let pong = gateway
        .ping(of("one", gateway::PingRequest {}))
        .await
        .unwrap();
    assert!(
        pong.get_ref()
            .llb_caps
            .iter()
            .all(|feature| feature.enabled)
    );
    let request = gateway::SolveRequest {
        definition: Some(file("/etc/name", "text")),
        allow_result_array_ref: true,
        ..gateway::SolveRequest::default()
    };
    let answer = gateway.solve(of("one", request)).await.unwrap();
    let result = answer.into_inner().result.unwrap();
    let Some(Outcome::Ref(reference)) = result.result.clone() else {
        panic!("the answer has no reference");
    };
    assert_eq!(reference.def, Some(file("/etc/name", "text")));

    let read = ReadFileRequest {
        r#ref: reference.id.clone(),
        file_path: "/etc/name".to_owned(),
        ..ReadFileRequest::default()
    };
    let text = gateway.read_file(of("one", read.clone())).await.unwrap();
    assert_eq!(text.into_inner().data, "text");
    let stat = StatFileRequest {
        r#ref: reference.id.clone(),
        path: "/etc/missing".to_owned(),
        ..StatFileRequest::default()
    };
    let error = gateway.stat_file(of("one", stat)).await.unwrap_err();
    assert_eq!(error.code(), Code::NotFound);

    let done = ReturnRequest {
        result: Some(result),
        error: None,
    };
    gateway.r#return(of("one", done.clone())).await.unwrap();
    build.await.unwrap().unwrap();
    let messages = messages.await.unwrap();
    let steps: Vec<_> = messages
        .iter()
        .flat_map(|message| &message.vertexes)
        .collect();
    assert!(steps.iter().any(|step| step.completed.is_some()));

    // References end with their build.
    let error = gateway.read_file(of("one", read)).await.unwrap_err();
    assert_eq!(error.code(), Code::NotFound);

    let mut control = client.control.clone();
    let old = control.status(status("one")).await.unwrap().into_inner();
    let old: Vec<_> = old.map(Result::unwrap).collect().await;
    assert_eq!(old, messages, "the history has the same messages");
}

#[tokio::test]
async fn a_failed_build_says_why_and_stays_in_the_history() {
    let world = World::new();
    let mut client = world.client().await;
    let request = SolveRequest {
        definition: Some(process(&["exit", "3"])),
        ..solve("bad")
    };
    let error = client.control.solve(request).await.unwrap_err();
    let details = rpc::Status::decode(error.details()).unwrap().details;
    let kinds: Vec<_> = details
        .iter()
        .map(|detail| detail.type_url.as_str())
        .collect();
    assert_eq!(
        kinds,
        [
            "github.com/moby/buildkit/errdefs.Vertex+json",
            "github.com/moby/buildkit/gatewayapi.ExitMessage+json",
        ]
    );
    assert_eq!(error.code(), Code::Unknown, "clients print other codes");

    assert!(history(&mut client, "status==completed").await.is_empty());
    let events = history(&mut client, "status==error").await;
    let record = events[0].record.clone().unwrap();
    assert_eq!(record.error.unwrap().message, error.message());
    let digest = record.external_error.unwrap().digest;
    let info = InfoRequest {
        digest: digest.clone(),
    };
    let info = client
        .content
        .info(info)
        .await
        .unwrap()
        .into_inner()
        .info
        .unwrap();
    let read = ReadContentRequest {
        digest,
        offset: 1,
        size: info.size - 1,
    };
    let parts = client
        .content
        .read(read.clone())
        .await
        .unwrap()
        .into_inner();
    let parts: Vec<_> = parts.map(|part| part.unwrap().data).collect().await;
    assert_eq!(parts.concat(), error.details()[1..]);

    let delete = UpdateBuildHistoryRequest {
        r#ref: "bad".to_owned(),
        delete: true,
        ..UpdateBuildHistoryRequest::default()
    };
    client
        .control
        .update_build_history(delete.clone())
        .await
        .unwrap();
    let error = client
        .control
        .update_build_history(delete)
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::NotFound);
    assert!(history(&mut client, "ref==bad").await.is_empty());
    assert!(
        client.content.read(read).await.is_err(),
        "its contents are gone, too"
    );
}

#[tokio::test]
async fn a_client_that_ends_stops_only_its_own_build() {
    let world = World::new();
    let killed = world.client().await;
    let other = world.client().await;
    let run = |client: &Client, id: &str, seconds: &str| {
        let mut control = client.control.clone();
        let request = SolveRequest {
            definition: Some(process(&["sleep", seconds])),
            ..solve(id)
        };
        tokio::spawn(async move { control.solve(request).await })
    };
    let first = run(&killed, "killed", "1");
    let second = run(&other, "other", "2");
    world.wait_for_processes(2).await;

    first.abort();
    drop(killed);
    world.wait_for_processes(1).await;
    assert!(!second.is_finished());
    world.end_processes();
    second.await.unwrap().unwrap();

    let mut other = other;
    world
        .wait_until(|services| services.history.running.all().is_empty())
        .await;
    let events = history(&mut other, "status==canceled").await;
    let cancelled: Vec<_> = events
        .iter()
        .map(|event| &event.record.as_ref().unwrap().r#ref)
        .collect();
    assert_eq!(cancelled, ["killed"]);
    let error = events[0].record.as_ref().unwrap().error.as_ref().unwrap();
    assert!(
        error.message.starts_with("context canceled"),
        "clients look for it"
    );
}

#[tokio::test]
async fn nonsense_is_refused() {
    let world = World::new();
    let mut client = world.client().await;
    assert!(client.control.solve(solve("")).await.is_err());

    let mut control = client.control.clone();
    let build = tokio::spawn(async move { control.solve(solve("one")).await });
    client
        .gateway
        .ping(of("one", gateway::PingRequest {}))
        .await
        .unwrap();
    let error = client.control.solve(solve("one")).await.unwrap_err();
    assert!(error.message().contains("running already"), "{error}");

    let nothing = of("one", ReturnRequest::default());
    assert!(client.gateway.r#return(nothing).await.is_err());
    let unknown = of(
        "one",
        gateway::EvaluateRequest {
            r#ref: "two-7".to_owned(),
        },
    );
    assert_eq!(
        client.gateway.evaluate(unknown).await.unwrap_err().code(),
        Code::NotFound
    );
    let unnamed = Request::new(gateway::PingRequest {});
    let error = client.gateway.ping(unnamed).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    let damaged = gateway::SolveRequest {
        definition: Some(shoal_buildkit::pb::Definition {
            def: vec!["no step".into()],
            ..shoal_buildkit::pb::Definition::default()
        }),
        ..gateway::SolveRequest::default()
    };
    assert!(client.gateway.solve(of("one", damaged)).await.is_err());

    let failed = ReturnRequest {
        result: None,
        error: Some(rpc::Status {
            code: Code::Unknown as i32,
            message: "the client's own reason".to_owned(),
            ..rpc::Status::default()
        }),
    };
    // The first call can end the build before the second one arrives.
    client
        .gateway
        .r#return(of("one", failed.clone()))
        .await
        .unwrap();
    assert!(client.gateway.r#return(of("one", failed)).await.is_err());
    let error = build.await.unwrap().unwrap_err();
    assert_eq!(error.message(), "the client's own reason");
}

/// Runs a process in the container `shell`. Returns everything that the daemon tells of it.
async fn exec(client: &Client, args: &[&str], input: &str) -> Vec<Input> {
    let message = |input| gateway::ExecMessage {
        process_id: "p".to_owned(),
        input: Some(input),
    };
    let init = gateway::InitMessage {
        container_id: "shell".to_owned(),
        meta: Some(world::meta(args)),
        fds: vec![0, 1, 2],
        ..gateway::InitMessage::default()
    };
    let file = gateway::FdMessage {
        fd: 0,
        eof: true,
        data: input.to_owned().into(),
    };
    let messages = [message(Input::Init(init)), message(Input::File(file))];
    let messages = futures::stream::iter(messages);
    let mut gateway = client.gateway.clone();
    let answers = gateway.exec_process(of("one", messages)).await.unwrap();
    let answers = answers.into_inner();
    answers
        .map(|answer| answer.unwrap().input.unwrap())
        .collect()
        .await
}

#[tokio::test]
async fn processes_of_a_container_have_streams_and_an_exit_status() {
    let world = World::new();
    let client = world.client().await;
    let mut control = client.control.clone();
    let build = tokio::spawn(async move { control.solve(solve("one")).await });
    let mut gateway = client.gateway.clone();
    let container = gateway::NewContainerRequest {
        container_id: "shell".to_owned(),
        mounts: vec![shoal_buildkit::pb::Mount {
            dest: "/".to_owned(),
            ..shoal_buildkit::pb::Mount::default()
        }],
        ..gateway::NewContainerRequest::default()
    };
    gateway
        .new_container(of("one", container.clone()))
        .await
        .unwrap();
    assert!(gateway.new_container(of("one", container)).await.is_err());

    let run = |args, input| exec(&client, args, input);
    let answers = run(&["cat"], "hello").await;
    let text: Vec<_> = answers
        .iter()
        .filter_map(|answer| match answer {
            Input::File(file) if file.fd == 1 => Some(file.data.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(text.concat(), b"hello");
    assert!(matches!(answers[0], Input::Started(_)));
    assert!(matches!(answers.last(), Some(Input::Done(_))));

    let answers = run(&["exit", "7"], "").await;
    let exit = answers.iter().find_map(|answer| match answer {
        Input::Exit(exit) => Some(exit),
        _ => None,
    });
    let exit = exit.unwrap();
    assert_eq!(exit.code, 7);
    assert!(
        exit.error.is_some(),
        "clients read it whenever the code is not 0"
    );

    let answers = run(&["greet"], "").await;
    assert!(matches!(answers[..2], [Input::Started(_), Input::File(_)]));
    let answers = run(&["missing"], "").await;
    assert!(matches!(answers[0], Input::Started(_)));
    assert!(answers.iter().any(|answer| match answer {
        Input::Exit(exit) => exit.error.as_ref().unwrap().message == "no such program",
        _ => false,
    }));

    build.abort();
    world
        .wait_until(|services| services.history.running.all().is_empty())
        .await;
    assert_eq!(world.containers(), 0);
}

#[tokio::test(start_paused = true)]
async fn calls_for_unknown_builds_end() {
    let world = World::new();
    let mut client = world.client().await;
    let status = client.control.status(status("none"));
    let error = timeout(Duration::from_secs(60), status)
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.code(), Code::NotFound);
}

#[tokio::test]
async fn a_client_can_enter_a_failed_step() {
    let world = World::new();
    let client = world.client().await;
    let mut control = client.control.clone();
    let build = tokio::spawn(async move { control.solve(solve("one")).await });
    let mut gateway = client.gateway.clone();
    let request = gateway::SolveRequest {
        definition: Some(process(&["exit", "3"])),
        evaluate: true,
        ..gateway::SolveRequest::default()
    };
    let error = gateway.solve(of("one", request)).await.unwrap_err();
    let details = rpc::Status::decode(error.details()).unwrap().details;
    let step = details
        .iter()
        .find(|detail| detail.type_url.ends_with("Solve+json"))
        .unwrap();
    let step: serde_json::Value = serde_json::from_slice(&step.value).unwrap();
    assert_eq!(step["op"]["exec"]["meta"]["args"][0], "exit");

    let container = gateway::NewContainerRequest {
        container_id: "shell".to_owned(),
        mounts: vec![shoal_buildkit::pb::Mount {
            dest: "/".to_owned(),
            result_id: step["mountIDs"][0].as_str().unwrap().to_owned(),
            ..shoal_buildkit::pb::Mount::default()
        }],
        ..gateway::NewContainerRequest::default()
    };
    gateway.new_container(of("one", container)).await.unwrap();
    build.abort();
}
