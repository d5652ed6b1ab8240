//! Tests of the log drivers, and of reading the log with each of them.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;

use futures::StreamExt;
use shoal_engine::container::{LogOptions, OutputKind, WaitCondition};
use shoal_engine::model::{HostConfig, LogConfig};

use super::harness::{Host, patience, request};

fn with(kind: &str, options: &[(&str, &str)]) -> HostConfig {
    let config: BTreeMap<_, _> = options
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    HostConfig {
        log_config: LogConfig {
            kind: kind.to_owned(),
            config,
        },
        ..HostConfig::default()
    }
}

fn numbers(text: &str) -> Vec<u64> {
    text.lines()
        .filter_map(|line| line.strip_prefix("line ")?.trim().parse().ok())
        .collect()
}

/// Returns the number of compressed log files of a container.
fn packed(host: &Host, id: &str) -> usize {
    let folder = host.options.data_root.join("containers").join(id);
    let names = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    names
        .filter(|name| name.to_string_lossy().ends_with(".gz"))
        .count()
}

pub(crate) async fn packed_files_are_read(host: Host) -> Host {
    let containers = host.engine.containers();
    for (kind, options) in [
        (
            "json-file",
            &[("max-size", "20k"), ("max-file", "6"), ("compress", "true")][..],
        ),
        ("local", &[("max-size", "10k"), ("max-file", "6")][..]),
    ] {
        let script = "i=0; while [ $i -lt 600 ]; do echo line $i; i=$((i+1)); \
                      [ $((i % 100)) = 0 ] && sleep 0.05; done; echo oh >&2";
        let id = host
            .create("", &["sh", "-c", script], with(kind, options))
            .await;
        let ended = containers.begin_wait(&id, WaitCondition::NextExit).unwrap();
        containers.start(&id).await.unwrap();
        // Read from the beginning while the files are rotated and compressed.
        let follow = LogOptions {
            follow: true,
            ..LogOptions::default()
        };
        let mut stream = containers.logs(&id, follow).await.unwrap();
        let mut text = String::new();
        while let Some(frame) = stream.next().await {
            text.push_str(std::str::from_utf8(&frame.unwrap().data).unwrap());
        }
        ended.await;
        assert_eq!(
            numbers(&text),
            (0..600).collect::<Vec<_>>(),
            "{kind}: each line must be read exactly once"
        );
        assert!(packed(&host, &id) >= 1, "{kind}: no file was compressed");
        let kept = numbers(&host.output(&id).await);
        assert!(
            kept.ends_with(&[598, 599]) && kept.windows(2).all(|two| two[0] + 1 == two[1]),
            "{kind}: {kept:?}"
        );
        let tail = LogOptions {
            tail: Some(400.min(kept.len())),
            ..LogOptions::default()
        };
        let frames: Vec<_> = containers.logs(&id, tail).await.unwrap().collect().await;
        let first = frames[0].as_ref().unwrap();
        let expected = kept[kept.len() + 1 - frames.len()];
        assert_eq!(first.data, format!("line {expected}\n"), "{kind}");
        assert_eq!(
            host.output_of(&id, Some(OutputKind::Stderr)).await,
            "oh\n",
            "{kind}"
        );
    }
    host
}

pub(crate) async fn a_tail_ends_where_the_log_ended(host: Host) -> Host {
    let containers = host.engine.containers();
    for kind in ["json-file", "local"] {
        let script = "echo 1; echo 2; echo 3";
        let id = host
            .create("", &["sh", "-c", script], with(kind, &[]))
            .await;
        let run = async || {
            let ended = containers.begin_wait(&id, WaitCondition::NextExit).unwrap();
            containers.start(&id).await.unwrap();
            ended.await;
        };
        run().await;
        let tail = LogOptions {
            tail: Some(2),
            ..LogOptions::default()
        };
        let stream = containers.logs(&id, tail).await.unwrap();
        run().await;
        let lines: Vec<_> = stream.map(|frame| frame.unwrap().data).collect().await;
        assert_eq!(lines, ["2\n", "3\n"], "{kind}");
    }
    host
}

pub(crate) async fn services_get_what_logs_shows(host: Host) -> Host {
    let path = host.folder.path().join("syslog.sock");
    let service = UnixDatagram::bind(&path).unwrap();
    service.set_read_timeout(Some(patience(10))).unwrap();
    let address = format!("unixgram://{}", path.display());
    let options = [
        ("syslog-address", address.as_str()),
        ("syslog-format", "rfc5424"),
        ("tag", "{{.Name}}"),
    ];
    let id = host
        .create(
            "talker",
            &["sh", "-c", "echo; echo hello; echo oh >&2; sleep 0.1"],
            with("syslog", &options),
        )
        .await;
    let ended = host
        .engine
        .containers()
        .begin_wait(&id, WaitCondition::NextExit)
        .unwrap();
    host.engine.containers().start(&id).await.unwrap();
    ended.await;
    let mut heard = Vec::new();
    for _ in 0..2 {
        let mut buffer = [0; 1024];
        let length = service.recv(&mut buffer).unwrap();
        heard.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
    }
    heard.sort();
    assert!(
        heard[0].starts_with("<27>1 2") && heard[0].ends_with(" talker - oh\n"),
        "{heard:?}"
    );
    assert!(
        heard[1].starts_with("<30>1 2") && heard[1].ends_with(" talker - hello\n"),
        "{heard:?}"
    );
    assert_eq!(
        host.output_of(&id, Some(OutputKind::Stdout)).await,
        "\nhello\n",
        "a copy of the log must be readable"
    );

    let without = [options[0], ("cache-disabled", "true")];
    let id = host.create("", &["true"], with("syslog", &without)).await;
    let Err(failure) = host
        .engine
        .containers()
        .logs(&id, LogOptions::default())
        .await
    else {
        panic!("the log must not be readable without a cache")
    };
    assert_eq!(
        failure.message,
        "configured logging driver does not support reading"
    );

    host
}

/// A journal socket in a new tmpfs at `/run/systemd`. Only this program sees the tmpfs, because the
/// harness runs in a mount namespace of its own.
struct Journal {
    service: UnixDatagram,
    made: bool,
}

impl Journal {
    fn open() -> Self {
        let made = std::fs::create_dir("/run/systemd").is_ok();
        rustix::mount::mount(
            "tmpfs",
            "/run/systemd",
            "tmpfs",
            rustix::mount::MountFlags::empty(),
            None,
        )
        .unwrap();
        std::fs::create_dir("/run/systemd/journal").unwrap();
        let service = UnixDatagram::bind("/run/systemd/journal/socket").unwrap();
        service.set_read_timeout(Some(patience(10))).unwrap();
        Self { service, made }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount("/run/systemd", rustix::mount::UnmountFlags::DETACH);
        if self.made {
            let _ = std::fs::remove_dir("/run/systemd");
        }
    }
}

pub(crate) async fn the_journal_gets_messages_and_fields(host: Host) -> Host {
    let journal = Journal::open();
    let options = [
        ("tag", "{{.Name}}"),
        ("env", "COLOUR"),
        ("mode", "non-blocking"),
        ("max-buffer-size", "64k"),
    ];
    let mut wanted = request(
        &["sh", "-c", "echo oh >&2; sleep 0.1"],
        with("journald", &options),
    );
    wanted.config.env = Some(vec!["COLOUR=red".to_owned()]);
    let id = host
        .engine
        .containers()
        .create(Some("scribe".to_owned()), wanted)
        .await
        .unwrap()
        .id;
    let ended = host
        .engine
        .containers()
        .begin_wait(&id, WaitCondition::NextExit)
        .unwrap();
    host.engine.containers().start(&id).await.unwrap();
    ended.await;
    let mut buffer = [0; 2048];
    let length = journal.service.recv(&mut buffer).unwrap();
    let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
    for field in [
        &format!("CONTAINER_ID_FULL={id}\n"),
        "CONTAINER_TAG=scribe\n",
        "COLOUR=red\n",
        "PRIORITY=3\n",
        "MESSAGE=oh\n",
    ] {
        assert!(text.contains(field), "{field} is not in {text}");
    }
    assert_eq!(
        host.output_of(&id, Some(OutputKind::Stderr)).await,
        "oh\n",
        "a copy of the log must be readable"
    );
    let containers = host.engine.containers();
    let mut log = containers.logs(&id, Default::default()).await.unwrap();
    let first = futures::StreamExt::next(&mut log).await.unwrap().unwrap();
    assert_eq!(first.attributes["COLOUR"], "red");

    host
}

pub(crate) async fn a_service_that_is_not_there_fails_the_start(host: Host) -> Host {
    for (kind, options, text) in [
        (
            "syslog",
            &[("syslog-address", "unix:///nowhere/log")][..],
            "Unix syslog delivery error",
        ),
        (
            "syslog",
            &[("syslog-address", "tcp://127.0.0.1:9")][..],
            "dial tcp 127.0.0.1:9: ",
        ),
        ("journald", &[][..], "journald is not enabled on this host"),
    ] {
        if kind == "journald" && std::path::Path::new("/run/systemd/journal/socket").exists() {
            continue;
        }
        let id = host.create("", &["true"], with(kind, options)).await;
        let failure = host.engine.containers().start(&id).await.unwrap_err();
        let expected = format!("failed to initialize logging driver: {text}");
        assert!(!failure.message.contains("OCI runtime"), "{failure}");
        assert!(failure.message.contains(&expected), "{kind}: {failure}");
        assert_eq!(host.status(&id).await, "created");
    }
    host
}

pub(crate) async fn gelf_and_fluentd_get_the_containers_fields(host: Host) -> Host {
    let containers = host.engine.containers();
    for (kind, expected) in [
        (
            "gelf",
            [
                &br#""short_message":"hello""#[..],
                br#""_container_name":"gelf""#,
                br#""_tag":"app.gelf""#,
            ],
        ),
        (
            "fluentd",
            [
                &b"\xa3log\xa5hello"[..],
                b"container_name\xa8/fluentd",
                b"\x93\xabapp.fluentd",
            ],
        ),
    ] {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let option = format!("{kind}-address");
        let address = format!("tcp://{}", server.local_addr().unwrap());
        let options = [
            (option.as_str(), address.as_str()),
            ("tag", "app.{{.Name}}"),
        ];
        let id = host
            .create(kind, &["echo", "hello"], with(kind, &options))
            .await;
        let ended = containers.begin_wait(&id, WaitCondition::NextExit).unwrap();
        containers.start(&id).await.unwrap();
        ended.await;

        let mut heard = Vec::new();
        server.accept().unwrap().0.read_to_end(&mut heard).unwrap();
        for part in expected {
            assert!(
                heard.windows(part.len()).any(|window| window == part),
                "{}",
                heard.escape_ascii()
            );
        }
        assert_eq!(host.output(&id).await, "hello\n");
    }
    host
}
