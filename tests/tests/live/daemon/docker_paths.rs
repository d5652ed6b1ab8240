//! Tests containers and tasks that mount Docker's socket and data.

use std::os::unix::net::UnixListener;
use std::path::Path;

use anyhow::{Context, ensure};
use shoal_tests::command::run;
use shoal_tests::image::NAME;
use shoal_tests::mounts::with_own_mounts;
use shoal_tests::wait::until;

use super::host::{Daemon, Host};

const SOCKET: &str = "/var/run/docker.sock";
const LOGS: &str = "/var/lib/docker/containers";

/// Hides the machine's Docker, and keeps new files at its paths off the machine. The programs of the test may lie in
/// the hidden folders, so they are opened before and get new paths.
const WITHOUT_DOCKER: &str = r#"
    [ /var/run -ef /run ]
    exec 7<"$1" 8<"$SHOAL_BINARY" 9<"${SHOAL_TRAEFIK:-/dev/null}"
    cd /
    mount -n -t tmpfs -o mode=755 run /run
    mkdir /run/lib /run/programs
    mount -n --bind /run/lib /var/lib

    keep() { touch /run/programs/$2; mount -n --no-canonicalize --bind /proc/self/fd/$1 /run/programs/$2; }
    keep 7 test
    shift
    set -- /run/programs/test "$@"
    keep 8 shoal
    SHOAL_BINARY=/run/programs/shoal
    [ -z "$SHOAL_TRAEFIK" ] || { keep 9 traefik; SHOAL_TRAEFIK=/run/programs/traefik; }
    exec 7<&- 8<&- 9<&-"#;

#[test]
fn dockers_paths_are_mapped_unless_they_exist() -> anyhow::Result<()> {
    with_own_mounts(WITHOUT_DOCKER, map_paths)
}

fn map_paths() -> anyhow::Result<()> {
    let host = Host::new("mapped")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line(&format!(
        "run -d --name tool --read-only -v {SOCKET}:/mapped.sock:ro -v {}:/own.sock \
         -v {LOGS}/:{LOGS}:ro -v /var/lib/docker/volumes:/volumes IMAGE sleep 999",
        host.path("a.sock")
    ))?;
    ensure!(!Path::new(SOCKET).exists() && !Path::new("/var/lib/docker").exists());

    // A shipper finds the files of a later container.
    daemon.script(
        "--name app -v data:/data",
        "echo hello; echo kept >/data/file",
    )?;
    daemon.line("rename app shop")?;
    let id = daemon.line("inspect -f {{.Id}} shop")?;
    for (file, expected) in [
        (format!("{LOGS}/{id}/{id}-json.log"), r#"{"log":"hello\n""#),
        (daemon.line("inspect -f {{.LogPath}} shop")?, "hello"),
        (format!("{LOGS}/{id}/config.v2.json"), r#""Name":"/shop""#),
        ("/volumes/data/_data/file".to_owned(), "kept"),
    ] {
        let text = daemon.ok(&["exec", "tool", "cat", &file])?;
        ensure!(text.contains(expected), "{file}: {text}");
    }

    // The second container finds the mount point that the first one has left on the host.
    let nested = format!("--rm -v /var/run:/var/run:ro -v {SOCKET}:{SOCKET}");
    for _ in 0..2 {
        daemon.script(&nested, &format!("test -S {SOCKET}"))?;
    }

    // Docker is installed later.
    std::fs::remove_file(SOCKET)?;
    let _docker = UnixListener::bind(SOCKET)?;
    let bind = format!("{SOCKET}:/api.sock");
    let said = daemon.docker(&[
        "run", "-d", "--name", "kept", "-v", &bind, NAME, "sleep", "999",
    ])?;
    ensure!(
        said.code == 0 && said.err.contains("map-docker-paths"),
        "{said:?}"
    );
    ensure!(daemon.line("info -f {{.Warnings}}")?.contains(SOCKET));

    daemon.stop()?;
    let daemon = host.start("a", &["--map-docker-paths", "always"])?;
    daemon.line(&format!("run -d --name forced -v {bind} IMAGE sleep 999"))?;
    let root_of = |name: &str| daemon.ok(&["inspect", "-f", "/proc/{{.State.Pid}}/root", name]);
    for (name, file) in [
        ("tool", "mapped.sock"),
        ("tool", "own.sock"),
        ("forced", "api.sock"),
    ] {
        let address = format!("unix://{}/{file}", root_of(name)?);
        let found = run(
            "docker",
            &["-H", &address, "inspect", "-f", "{{.Id}}", "shop"],
        )?;
        ensure!(found.ok().with_context(|| daemon.log())? == id);
    }
    run(
        "test",
        &[&format!("{}/api.sock", root_of("kept")?), "-ef", SOCKET],
    )?
    .ok()?;
    let said = daemon
        .docker(&["exec", "tool", "touch", "/mapped.sock"])?
        .refused()?;
    ensure!(said.contains("Read-only"), "{said}");

    daemon.line("rm -f tool shop kept forced")?;
    daemon.stop()
}

#[test]
fn with_traefik_a_task_finds_services_across_a_restart_of_the_daemon() -> anyhow::Result<()> {
    with_own_mounts(WITHOUT_DOCKER, route_with_traefik)
}

fn route_with_traefik() -> anyhow::Result<()> {
    let traefik =
        std::env::var("SHOAL_TRAEFIK").context("SHOAL_TRAEFIK names no program: use tests/run")?;
    let host = Host::new("traefik")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("swarm init --advertise-addr 127.0.0.1")?;
    daemon.line("network create -d overlay front")?;

    let create = "service create -d --no-resolve-image --network front --stop-signal KILL";
    // The program needs the machine's dynamic loader.
    let files = ["/lib", "/lib64", traefik.as_str(), SOCKET].into_iter();
    let files = files.filter(|file| *file != "/lib64" || Path::new(file).exists());
    let mounts =
        Vec::from_iter(files.map(|file| format!("--mount type=bind,src={file},dst={file},ro")));
    daemon.line(&format!(
        "{create} --name proxy {} IMAGE {traefik} --global.checknewversion=false \
         --providers.swarm.refreshseconds=1 --providers.providersthrottleduration=100ms",
        mounts.join(" ")
    ))?;

    // Starts a server, and returns the container of the proxy through which the server has answered.
    let route = |daemon: &Daemon<'_>, name: &str| {
        daemon.line(&format!(
            "{create} --name {name} --hostname {name} \
             -l traefik.http.routers.{name}.rule=Host(`{name}`) \
             -l traefik.http.services.{name}.loadbalancer.server.port=80 IMAGE httpd -f -h /etc"
        ))?;
        let mut proxy = String::new();
        until(90, "Traefik routes to the service", || {
            proxy = daemon.line("ps -q -f name=proxy")?;
            let header = format!("Host: {name}");
            let page = daemon.ok(&[
                "exec",
                &proxy,
                "wget",
                "-qO-",
                "--header",
                &header,
                "http://127.0.0.1/hostname",
            ])?;
            ensure!(page == name, "{page}");
            Ok(())
        })
        .with_context(|| format!("{:?}", daemon.docker(&["service", "logs", "proxy"])))?;
        anyhow::Ok(proxy)
    };
    let proxy = route(&daemon, "before")?;

    daemon.stop()?;
    let daemon = host.start("a", &[])?;
    until(60, "the manager leads", || {
        daemon.line("service ls").map(drop)
    })?;
    ensure!(route(&daemon, "after")? == proxy, "Traefik was restarted");

    daemon.line("swarm leave --force")?;
    daemon.stop()
}
