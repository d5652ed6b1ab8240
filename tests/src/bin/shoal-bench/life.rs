//! Benchmark of a container's life over the API: create, start, wait and remove, on the default bridge.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::command::{Process, command, run};
use shoal_tests::image;
use shoal_tests::lab::{Lab, request_at};
use shoal_tests::wait::{now, pause, until};

use crate::figures::{median, row, seconds};

const ROUNDS: usize = 40;

/// Serves podman's API from the folder `$1`. All that it mounts and starts ends with its namespaces.
const PODMAN: &str = r#"
    cd "$1"; export HOME=$1 PATH=$SHOAL_PODMAN/bin:$PATH CONTAINERS_CONF=$1/containers.conf
    export CONTAINERS_REGISTRIES_CONF=/dev/null PODMAN_IGNORE_CGROUPSV1_WARNING=1
    ip link set lo up
    for folder in /run /var/lib /var/cache /dev/shm; do mount -t tmpfs none $folder; done
    # The faster crun refuses hosts that have controllers in both versions of cgroups.
    runtime=crun; ! grep -qs . /sys/fs/cgroup/unified/cgroup.controllers || runtime=runc
    install -D -t .config/containers "$SHOAL_PODMAN/etc/containers/policy.json"
    cat >containers.conf <<END
[containers]
log_driver = "k8s-file"
default_ulimits = []
seccomp_profile = "$SHOAL_PODMAN/share/containers/seccomp.json"
[network]
firewall_driver = "nftables"
network_config_dir = "$1/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "$SHOAL_PODMAN/bin/$runtime"
conmon_path = ["$SHOAL_PODMAN/bin/conmon"]
helper_binaries_dir = ["$SHOAL_PODMAN/lib/podman"]
END
    podman="podman --root $1/root --storage-driver overlay"
    $podman import --quiet image.tar "docker.io/library/$2"
    $podman system service --time 0 "unix://$1/socket""#;

/// Both labs have the image and a running container, which keeps their bridges in use.
pub(crate) fn measure(lab: &Lab, peer: &Lab) -> anyhow::Result<()> {
    let folder = tempfile::tempdir_in("/var/tmp")?;
    let path = folder.path().to_str().context("the folder's name")?;
    std::fs::write(folder.path().join("image.tar"), image::busybox()?)?;
    let namespaces = ["--net", "--mount", "--pid", "--kill-child", "--mount-proc"];
    let script = ["sh", "-ec", PODMAN, "sh", path, image::NAME];
    let mut server = command("unshare", &[&namespaces[..], &script].concat());
    let server = Process(server.stdout(Stdio::null()).spawn()?);
    let podman = format!("unix://{path}/socket");
    until(60, "podman answers", || {
        call(&podman, "GET", "/version", "").map(drop)
    })?;
    let sleeper = start(&podman, r#"["sleep", "1000"]"#)?;

    let sockets = [lab.socket("m1"), peer.socket("m1"), podman];
    let mut times = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (times, socket) in times.iter_mut().zip(&sockets) {
            // Lets the late work of the previous side end.
            pause(Duration::from_millis(100));
            times.push(life(socket)?);
        }
    }
    let [ours, dockerd, podman] = times.map(median);
    row("a container's life over the API", ours, dockerd);
    let (what, ratio) = ("the same", podman / ours);
    println!("{what:<44} {ours:>9.3} s   podman  {podman:>9.3} s   ratio {ratio:>6.1}x");

    call(&sockets[2], "POST", &format!("{sleeper}/kill"), "")?;
    call(&sockets[2], "DELETE", &format!("{sleeper}?force=1"), "")?;
    drop(server);
    let cgroups = "find /sys/fs/cgroup -depth -type d -path '*/bench-life*' -delete";
    until(30, "the cgroups are empty", || {
        run("sh", &["-c", cgroups])?.ok().map(drop)
    })?;
    Ok(())
}

fn call(socket: &str, method: &str, path: &str, body: &str) -> anyhow::Result<serde_json::Value> {
    let (status, answer) = request_at(socket, "1.41", method, path, body)?;
    ensure!(status < 300, "{path}: {status}: {answer}");
    Ok(answer)
}

/// Returns the path of the new container in the API.
fn start(socket: &str, command: &str) -> anyhow::Result<String> {
    let body = format!(
        r#"{{"Image": "{}", "Cmd": {command}, "HostConfig": {{"NetworkMode": "bridge", "CgroupParent": "/bench-life"}}}}"#,
        image::NAME
    );
    let made = call(socket, "POST", "/containers/create", &body)?;
    let path = format!("/containers/{}", made["Id"].as_str().context("no id")?);
    call(socket, "POST", &format!("{path}/start"), "")?;
    Ok(path)
}

fn life(socket: &str) -> anyhow::Result<f64> {
    let begin = now();
    let path = start(socket, r#"["/bin/true"]"#)?;
    // Podman polls for the end, by default four times a second.
    let ended = call(socket, "POST", &format!("{path}/wait?interval=1ms"), "")?;
    ensure!(ended["StatusCode"] == 0, "{ended}");
    call(socket, "DELETE", &path, "")?;
    Ok(seconds(begin.elapsed()))
}
