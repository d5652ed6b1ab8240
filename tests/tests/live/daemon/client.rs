//! Tests how the command line reaches daemons: by TLS, by SSH and by contexts, which it shares with
//! the docker CLI.

use std::os::unix::fs::{PermissionsExt, symlink};

use anyhow::ensure;
use shoal_tests::command::{CommandOutput, run_with_input};
use shoal_tests::image::NAME;
use shoal_tests::lab::binary;

use super::certificates;
use super::host::Host;

/// Stands for `ssh`: runs the far command in a shell of this machine. The far side has a `shoal`,
/// and a `docker` that is a link to it.
const SSH: &str = r#"#!/bin/sh
echo "$@" >>"$0.log"
while [ "$1" != -- ]; do shift; done
[ "$2" = server ] || { echo "unknown host $2" >&2; exit 255; }
shift 2
PATH="$(dirname "$0")/far:$PATH" exec sh -c "$*"
"#;

/// Runs a program with a configuration folder and an `ssh` of its own.
fn run(host: &Host, program: &str, line: &str, input: &str) -> anyhow::Result<CommandOutput> {
    let path = std::env::var("PATH")?;
    let variables = [
        format!("PATH={}:{path}", host.path("bin")),
        format!("DOCKER_CONFIG={}", host.path("config")),
    ];
    let mut words = vec!["env"];
    words.extend(variables.iter().map(String::as_str));
    words.push(program);
    words.extend(line.split(' '));
    run_with_input(host.command(&words), input.as_bytes())
}

/// Checks that requests and hijacked connections work.
fn works(host: &Host, program: &str, flags: &str) -> anyhow::Result<()> {
    let run = |line: &str, input: &str| run(host, program, &format!("{flags} {line}"), input);
    let echoed = run(&format!("run --rm -i {NAME} cat"), "through the streams")?.ok()?;
    ensure!(
        echoed == "through the streams",
        "{program} {flags}: {echoed}"
    );
    run(&format!("run -d --name web {NAME} sleep 1000"), "")?.ok()?;
    let exec = run("exec -i web head -c 3", "abcdef")?.ok()?;
    ensure!(exec == "abc", "{program} {flags}: {exec}");
    run("rm -f web", "")?.ok().map(drop)
}

/// Checks that a listener with `--tlsverify` serves users beside the operator, whose flags are `operator`.
fn serves_users(host: &Host, shoal: &str, operator: &str) -> anyhow::Result<()> {
    let operate = |line: &str| run(host, shoal, &format!("{operator} {line}"), "")?.ok();
    let archive = host.path("ann.dockercontext");
    operate("swarm init --advertise-addr 127.0.0.1")?;
    operate(&format!("user create ann --role viewer -o {archive}"))?;
    run(host, "docker", &format!("context import ann {archive}"), "")?.ok()?;

    for program in [shoal, "docker"] {
        run(host, program, "-c ann node ls", "")?.ok()?;
        let refused = run(host, program, "-c ann swarm join-token worker", "")?.refused()?;
        ensure!(refused.contains("viewer ann"), "{refused}");
    }

    let creator = operate("audit -f action=user.create --format {{.User}}")?;
    ensure!(creator == "cert:client", "{creator}");
    operate("swarm leave --force").map(drop)
}

#[test]
fn the_command_line_reaches_daemons_on_other_machines() -> anyhow::Result<()> {
    let host = Host::new("own-client")?;
    certificates(&host, "ours")?;
    for folder in ["bin/far", "config", "pem"] {
        std::fs::create_dir_all(host.folder.join(folder))?;
    }
    let ssh = host.write("bin/ssh", SSH)?;
    std::fs::set_permissions(&ssh, std::fs::Permissions::from_mode(0o755))?;
    let shoal = std::fs::canonicalize(binary())?;
    for name in ["shoal", "docker"] {
        symlink(&shoal, host.folder.join("bin/far").join(name))?;
    }
    for (from, to) in [("ca", "ca"), ("client", "cert"), ("client-key", "key")] {
        let from = host.folder.join(format!("ours/{from}.pem"));
        std::fs::copy(from, host.folder.join(format!("pem/{to}.pem")))?;
    }

    let of = |name: &str| host.path(&format!("ours/{name}.pem"));
    let (ca, cert, key) = (of("ca"), of("server"), of("server-key"));
    let files = ["--tlscacert", &ca, "--tlscert", &cert, "--tlskey", &key];
    let listen = ["-H", "tcp://127.0.0.1:2376", "--tlsverify"];
    let daemon = host.start("a", &[&listen[..], &files[..]].concat())?;
    daemon.load_image()?;

    let shoal = shoal.display().to_string();
    let pem = host.path("pem");
    let tls = format!(
        "-H tcp://127.0.0.1:2376 --tlsverify --tlscacert {pem}/ca.pem --tlscert {pem}/cert.pem \
         --tlskey {pem}/key.pem"
    );
    works(&host, &shoal, &tls)?;
    serves_users(&host, &shoal, &tls)?;
    let plain = run(&host, &shoal, "-H tcp://127.0.0.1:2376 ps", "")?.refused()?;
    ensure!(plain.contains("use --tlsverify"), "{plain}");

    // Both programs log in by SSH, and use `shoal` on the other side.
    let far = format!("-H ssh://me@server:2222{}", host.path("a.sock"));
    works(&host, &shoal, &far)?;
    works(&host, "docker", &far)?;
    let unknown = run(&host, &shoal, "-H ssh://elsewhere ps", "")?.refused()?;
    ensure!(unknown.contains("unknown host elsewhere"), "{unknown}");

    // A context of one program works in the other one.
    let files = format!("ca={pem}/ca.pem,cert={pem}/cert.pem,key={pem}/key.pem");
    for (maker, user) in [(shoal.as_str(), "docker"), ("docker", shoal.as_str())] {
        let create = format!("context create lab --docker host=tcp://127.0.0.1:2376,{files}");
        run(&host, maker, &create, "")?.ok()?;
        works(&host, user, "--context lab")?;
        run(&host, maker, "context use lab", "")?.ok()?;
        run(&host, maker, &format!("run --rm {NAME} true"), "")?.ok()?;
        // Each program has a selection of its own.
        ensure!(run(&host, user, "context show", "")?.ok()? == "default");
        run(&host, maker, "context use default", "")?.ok()?;

        let archive = host.path("lab.dockercontext");
        run(&host, maker, &format!("context export lab {archive}"), "")?.ok()?;
        run(&host, user, &format!("context import copy {archive}"), "")?.ok()?;
        works(&host, maker, "--context copy")?;
        run(&host, user, "context rm -f lab copy", "")?.ok()?;
        ensure!(run(&host, maker, "context show", "")?.ok()? == "default");
        std::fs::remove_file(archive)?;
    }

    // A full disk takes the file for the id, but not the id.
    let socket = &daemon.socket;
    let disk = host.path("full");
    let script = format!(
        "mkdir {disk} && mount -t tmpfs -o size=4k full {disk} && head -c 4096 /dev/zero >{disk}/rest
        exec {shoal} -H {socket} run -d --name unknown --cidfile {disk}/id {NAME} sleep 1000"
    );
    let refused = host
        .run(&["unshare", "-m", "sh", "-c", &script])?
        .refused()?;
    ensure!(refused.contains("/full/id: No space left"), "{refused}");
    ensure!(daemon.ok(&["ps", "-aq"])?.is_empty(), "a container is left");
    daemon.stop()
}

/// Each line prints what it prints with docker. `$s` is the program, `$i` the image, and the folder is empty.
const HABITS: [(&str, &str); 12] = [
    (
        "$s buildx version 2>&1 | grep -o 'docker buildx'",
        "docker buildx",
    ),
    ("echo hi | timeout 60 $s run --rm -i -a stdout $i cat", "hi"),
    (
        "$s -D -l error run --rm -v $PWD:/x -v $PWD:/x $i echo once",
        "once",
    ),
    ("$s rm -f missing && $s rmi -f missing", ""),
    (
        "export DOCKER_CONFIG=$PWD; echo '{\"pruneFilters\":[\"until=1h\"]}' >config.json; \
         $s create --name young $i true >id && $s container prune -f >id && $s rm young",
        "young",
    ),
    (
        "export DOCKER_CONFIG=$PWD; echo '{\"detachKeys\":\"x,y\"}' >config.json; \
         $s run -dit --name left $i cat >id && printf xy | \
         timeout 60 script -qec \"$s attach left\" out >id && $s rm -f left",
        "left",
    ),
    (
        "$s run -d --name cc $i sleep 1000 >id && $s logs --since '' cc",
        "",
    ),
    (
        "mkdir d && touch d/a && ln d/a d/b && mkfifo d/pipe && mknod d/null c 1 3 && ln $socket d/socket && $s cp -q d cc:/e && \
         $s exec cc sh -c 'cd /e; busybox stat -c %n:%h *' && $s rm -f cc",
        "a:2\nb:2\nnull:1\npipe:1\ncc",
    ),
    (
        "DOCKER_DEFAULT_PLATFORM=linux/s390x $s create --pull never $i true 2>&1 | grep -c s390x",
        "1",
    ),
    (
        "export DOCKER_CONFIG=$PWD; echo '{\"proxies\":{\"default\":{\"noProxy\":\"a\"}}}' >config.json; \
         $s run --rm -e no_proxy=own $i sh -c 'echo $NO_PROXY $no_proxy'",
        "a own",
    ),
    (
        "export DOCKER_CONFIG=$PWD; $s context create far --docker host=unix:///far >id; \
         unset DOCKER_HOST; DOCKER_CONTEXT=far $s context show",
        "far",
    ),
    (
        "$s create --name opts --network name=bridge,driver-opt=a=1,driver-opt=b=2 $i true >id && \
         $s inspect -f '{{json .NetworkSettings.Networks.bridge.DriverOpts}}' opts",
        r#"{"a":"1","b":"2"}"#,
    ),
];

#[test]
fn scripts_for_docker_work_with_the_command_line() -> anyhow::Result<()> {
    let host = Host::new("scripts")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let (folder, socket) = (host.path("work"), host.path("a.sock"));
    std::fs::create_dir(&folder)?;
    let shoal = binary();
    for (line, expected) in HABITS {
        let script = format!(
            "cd {folder}; s={shoal} i={NAME} socket={socket}; export DOCKER_HOST=unix://$socket; {line}"
        );
        let printed = host.run(&["sh", "-c", &script])?.ok()?;
        ensure!(printed == expected, "{line}: {printed}");
    }
    daemon.stop()
}

#[test]
fn archives_of_sdks_build_as_with_the_classic_builder() -> anyhow::Result<()> {
    let host = Host::new("classic")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let (folder, socket) = (host.path("work"), host.path("a.sock"));
    std::fs::create_dir(&folder)?;
    std::fs::write(format!("{folder}/.dockerignore"), "Dockerfile\n.docker*\n")?;
    std::fs::write(format!("{folder}/app"), "")?;
    let build = |source: &str| {
        std::fs::write(
            format!("{folder}/Dockerfile"),
            format!("FROM {NAME}\nCOPY {source} /o/\n"),
        )?;
        let script = format!(
            "tar -C {folder} --owner 1000 -c . | curl -sS --unix-socket {socket} --data-binary @- \
             -H 'Content-Type: application/x-tar' 'http://x/build?t=built'"
        );
        host.run(&["sh", "-c", &script])?.ok()
    };
    build(".")?;
    ensure!(daemon.line("run --rm built ls -A /o")? == "app");
    ensure!(daemon.line("run --rm built busybox stat -c %u /o/app")? == "0");
    let log =
        build("app /o/\nARG TOKEN=hunter2\nRUN echo $TOKEN >/t\nCOPY app /$TOKEN/\nCOPY app")?;
    let is_hidden = log.contains("RUN echo $TOKEN") && !log.contains("hunter2");
    ensure!(is_hidden && log.contains("Successfully built"), "{log}");
    let refused = build("*.jar")?;
    ensure!(refused.contains("not found"), "{refused}");
    daemon.stop()
}

#[test]
fn lists_have_the_order_of_docker() -> anyhow::Result<()> {
    let host = Host::new("order")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("run -d --init --name web -p 443:443 -p 80:80 IMAGE sleep 1000")?;
    let shoal = |line: &str| {
        run(
            &host,
            &binary(),
            &format!("-H {} {line}", daemon.socket),
            "",
        )?
        .ok()
    };
    let ports = shoal("port web")?;
    ensure!(ports.starts_with("80/tcp -> 0.0.0.0:80"), "{ports}");

    for kind in ["network", "volume"] {
        for name in ["db10", "db", "db9"] {
            daemon.ok(&[kind, "create", name])?;
        }
        let list = format!("{kind} ls -f name=db --format {{{{.Name}}}}");
        assert_eq!(shoal(&list)?, "db\ndb9\ndb10");
    }
    Ok(())
}
