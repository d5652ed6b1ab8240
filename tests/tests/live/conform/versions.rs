//! Tests answers that depend on the version of the API in the request.

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_tests::image::NAME;
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::until;

use super::Daemon;

/// Newest minor version of the API that dockerd 20.10 supports.
const OF_DOCKERD: u32 = 41;

/// Placeholders for expected values: any value except null, a positive number, and the short id of
/// the container `v41`.
const ANY: &str = "ANY";
const SIZE: &str = "SIZE";
const SHORT: &str = "SHORT";
/// Path of the list of networks, filtered by the name `aged`.
const NETWORKS: &str = "/networks?filters=%7B%22name%22%3A%5B%22aged%22%5D%7D";
const DEPRECATED: &str = "The container-wide MacAddress field is now deprecated";

/// Containers to create: name, minor version of the API, fields of the request, and a part of the
/// answer.
const MADE: &[(&str, u32, &str, &str)] = &[
    ("v24", 24, r#""HostConfig":{"AutoRemove":true}"#, ""),
    ("v39", 39, r#""HostConfig":{"PidsLimit":-1}"#, ""),
    (
        "v41",
        41,
        r#""MacAddress":"02:42:ac:99:00:01","HostConfig":{"NetworkMode":"aged"}"#,
        r#""Warnings":[]"#,
    ),
    (
        "v43",
        43,
        r#""MacAddress":"02:42:ac:99:00:02","HostConfig":{"NetworkMode":"aged"}"#,
        r#""Warnings":[]"#,
    ),
    (
        "v44",
        44,
        r#""MacAddress":"02:42:ac:99:00:03","HostConfig":{"NetworkMode":"aged"}"#,
        DEPRECATED,
    ),
];

/// Requests that fail with status 400: minor version of the API, fields of the request, and a part
/// of the message.
const REFUSED: &[(u32, &str, &str)] = &[
    (
        41,
        r#""NetworkingConfig":{"EndpointsConfig":{"aged":{},"bridge":{}}}"#,
        "aged, bridge",
    ),
    (
        42,
        r#""HostConfig":{"Mounts":[{"Type":"bind","TmpfsOptions":{}}]}"#,
        "TmpfsOptions must not be specified",
    ),
    (
        47,
        r#""HostConfig":{"Mounts":[{"Type":"image","Source":"x","Target":"/x"}]}"#,
        "needs API v1.48 or newer",
    ),
];

/// Expected answers: minor version of the API, path, JSON pointer into the answer, and the expected
/// value. `None` means that the field must not exist.
const SEEN: &[(u32, &str, &str, Option<&str>)] = &[
    // Default values that were different in older versions.
    (
        41,
        "/containers/v24/json",
        "/HostConfig/AutoRemove",
        Some("false"),
    ),
    (
        41,
        "/containers/v39/json",
        "/HostConfig/IpcMode",
        Some(r#""shareable""#),
    ),
    (
        41,
        "/containers/v39/json",
        "/HostConfig/PidsLimit",
        Some("null"),
    ),
    (
        41,
        "/containers/v41/json",
        "/HostConfig/IpcMode",
        Some(r#""private""#),
    ),
    // MAC address of the container and of its endpoint on a network.
    (
        41,
        "/containers/v41/json",
        "/Config/MacAddress",
        Some(r#""02:42:ac:99:00:01""#),
    ),
    (
        41,
        "/containers/v41/json",
        "/NetworkSettings/Networks/aged/MacAddress",
        Some(r#""02:42:ac:99:00:01""#),
    ),
    (
        51,
        "/containers/v43/json",
        "/NetworkSettings/Networks/aged/MacAddress",
        Some(r#""02:42:ac:99:00:02""#),
    ),
    (
        51,
        "/containers/v44/json",
        "/Config/MacAddress",
        Some(r#""02:42:ac:99:00:03""#),
    ),
    (
        51,
        "/containers/v44/json",
        "/NetworkSettings/Networks/aged/MacAddress",
        Some(r#""02:42:ac:99:00:03""#),
    ),
    // Older versions list the container's short id as an alias; newer versions list it in a
    // separate field.
    (
        41,
        "/containers/v41/json",
        "/NetworkSettings/Networks/aged/Aliases/1",
        None,
    ),
    (
        41,
        "/containers/v41/json",
        "/NetworkSettings/Networks/aged/Aliases/0",
        Some(SHORT),
    ),
    (
        51,
        "/containers/v41/json",
        "/NetworkSettings/Networks/aged/Aliases",
        Some("null"),
    ),
    (41, "/networks/", "/0/Driver", Some(ANY)),
    // Older versions include the containers in the list of networks.
    (27, NETWORKS, "/0/Containers/ID/Name", Some(ANY)),
    (28, NETWORKS, "/0/Containers", Some("{}")),
    (41, "/networks/aged", "/Containers/ID/Name", Some(ANY)),
    // Fields of images.
    (41, "/images/IMAGE/json", "/VirtualSize", Some(SIZE)),
    (44, "/images/IMAGE/json", "/VirtualSize", None),
    (
        41,
        "/images/IMAGE/json",
        "/ContainerConfig/Tty",
        Some("false"),
    ),
    (45, "/images/IMAGE/json", "/ContainerConfig", None),
    (
        41,
        "/images/IMAGE/json",
        "/Config/AttachStdin",
        Some("false"),
    ),
    (50, "/images/IMAGE/json", "/Config/AttachStdin", None),
    (41, "/images/json", "/0/VirtualSize", Some(SIZE)),
    (44, "/images/json", "/0/VirtualSize", None),
    // Newer versions can select a platform; `{"os":"plan9"}` matches no image. Older versions
    // ignore the parameter.
    (
        49,
        "/images/IMAGE/json?platform=%7B%22os%22%3A%22plan9%22%7D",
        "/message",
        Some(ANY),
    ),
    (
        49,
        "/images/IMAGE/json?platform=%7B%22os%22%3A%22linux%22%7D",
        "/Os",
        Some(r#""linux""#),
    ),
    (
        48,
        "/images/IMAGE/json?platform=%7B%22os%22%3A%22plan9%22%7D",
        "/Os",
        Some(r#""linux""#),
    ),
    (
        48,
        "/images/IMAGE/history?platform=%7B%22os%22%3A%22plan9%22%7D",
        "/message",
        Some(ANY),
    ),
    (41, "/images/json", "/0/Containers", Some("-1")),
    (51, "/images/json", "/0/Containers", Some("5")),
    // Information about the daemon itself.
    (
        24,
        "/info",
        "/ExecutionDriver",
        Some(r#""<not supported>""#),
    ),
    (24, "/info", "/SecurityOptions/0", Some(r#""seccomp""#)),
    (25, "/info", "/ExecutionDriver", None),
    (41, "/info", "/ContainerdCommit/Expected", Some(ANY)),
    (49, "/info", "/ContainerdCommit/Expected", None),
    (49, "/info", "/BridgeNfIptables", Some("false")),
    (50, "/info", "/BridgeNfIptables", None),
    (
        49,
        "/info",
        "/FirewallBackend/Driver",
        Some(r#""nftables""#),
    ),
    (41, "/system/df", "/BuilderSize", Some("0")),
    (42, "/system/df", "/BuilderSize", None),
    (
        41,
        "/system/df?type=container",
        "/Images/0/VirtualSize",
        Some(SIZE),
    ),
    (42, "/system/df?type=container", "/Images", Some("null")),
    (44, "/system/df", "/Images/0/VirtualSize", None),
    (
        42,
        "/system/df?type=bogus",
        "/message",
        Some(r#""unknown object type: bogus""#),
    ),
    // With `one-shot`, the answer contains no previous sample. Versions before 1.41 ignore
    // `one-shot`.
    (
        41,
        "/containers/v41/stats?stream=false&one-shot=true",
        "/precpu_stats/system_cpu_usage",
        None,
    ),
    (
        40,
        "/containers/v41/stats?stream=false&one-shot=true",
        "/precpu_stats/system_cpu_usage",
        Some(ANY),
    ),
];

/// Returns whether the value `found` in an answer matches the expectation `wanted`.
fn is(wanted: Option<&str>, found: Option<&Value>, id: &str) -> anyhow::Result<bool> {
    Ok(match wanted {
        None => found.is_none(),
        Some(ANY) => found.is_some_and(|found| !found.is_null()),
        Some(SIZE) => found.and_then(Value::as_i64).is_some_and(|size| size > 0),
        Some(SHORT) => found.and_then(Value::as_str) == id.get(..12),
        Some(json) => found == Some(&serde_json::from_str(json)?),
    })
}

#[test]
fn each_version_has_its_own_answers() -> anyhow::Result<()> {
    let daemon = Daemon::up("versions")?;
    let speaks = |minor: u32| !daemon.is_dockerd || minor <= OF_DOCKERD;
    daemon.ok("network create aged")?;
    for (name, minor, members, warning) in MADE.iter().filter(|(_, minor, ..)| speaks(*minor)) {
        let body = format!(r#"{{"Image":"{NAME}","Cmd":["sleep","1000"],{members}}}"#);
        let path = format!("/containers/create?name={name}");
        let (status, text) = daemon.api_of(*minor, "POST", &path, body.as_bytes())?;
        ensure!(
            status == 201 && text.contains(warning),
            "{name}: {status} {text}"
        );
        daemon.ok(&format!("start {name}"))?;
    }
    let id = daemon.ok("inspect v41 --format {{.Id}}")?;
    for (minor, path, place, wanted) in SEEN.iter().filter(|(minor, ..)| speaks(*minor)) {
        let (_, text) = daemon.api_of(*minor, "GET", &path.replace("IMAGE", NAME), b"")?;
        // `api_of` has replaced long ids in the answer by `ID`.
        let answer: Value =
            serde_json::from_str(&text).with_context(|| format!("{path}: {text}"))?;
        let found = answer.pointer(place);
        ensure!(
            is(*wanted, found, &id)?,
            "1.{minor} {path} {place}: {found:?} instead of {wanted:?} in {text}"
        );
    }
    for (minor, body, says) in REFUSED.iter().filter(|(minor, ..)| speaks(*minor)) {
        let body = format!(r#"{{"Image":"{NAME}",{body}}}"#);
        let (status, text) =
            daemon.api_of(*minor, "POST", "/containers/create", body.as_bytes())?;
        ensure!(
            status == 400 && text.contains(says),
            "1.{minor} {body}: {status} {text}"
        );
    }
    prunes(&daemon)?;
    pulls(&daemon)?;
    daemon.down()
}

/// Tests that older versions of the API also prune named volumes, and newer versions only anonymous
/// ones.
fn prunes(daemon: &Daemon) -> anyhow::Result<()> {
    daemon.ok("volume create named")?;
    if !daemon.is_dockerd {
        let (status, text) = daemon.api_of(42, "POST", "/volumes/prune", b"")?;
        ensure!(status == 200 && !text.contains("named"), "{status} {text}");
    }
    let (status, text) = daemon.api_of(41, "POST", "/volumes/prune", b"")?;
    ensure!(status == 200 && text.contains("named"), "{status} {text}");
    Ok(())
}

/// Tests pulls: clients read the tag from the first message and wait for the event.
fn pulls(daemon: &Daemon) -> anyhow::Result<()> {
    let Some(lab) = &daemon.lab else {
        // Only a lab has a host for the registry.
        return Ok(());
    };
    let _registry = Registry::start(lab, "m1", LOCAL, &[])?;
    daemon.ok(&format!("tag IMAGE {LOCAL}/{NAME}"))?;
    daemon.ok(&format!("push {LOCAL}/{NAME}"))?;
    let tag = NAME.replace(':', "&tag=");
    let path = format!("/images/create?fromImage={LOCAL}/{tag}");
    let (status, text) = daemon.api("POST", &path, b"")?;
    ensure!(
        status == 200 && text.starts_with(r#"{"status":"Pulling from page","id":"1"}"#),
        "{status} {text}"
    );
    let (_, text) = daemon.api("POST", &format!("{path}&platform=linux/sparc"), b"")?;
    ensure!(
        text.contains("does not match the specified platform"),
        "expected a warning, because the image has another platform: {text}"
    );
    // `--until 0s` excludes events of the current second, so the event appears only after a moment.
    until(10, "the event of the pull appears", || {
        let told = daemon.ok("events --since 1 --until 0s --filter event=pull")?;
        let event = format!("image pull {LOCAL}/page:1 (name={LOCAL}/page)");
        ensure!(told.contains(&event), "{told:?}");
        Ok(())
    })?;
    Ok(())
}
