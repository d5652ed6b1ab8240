//! Tests one node without a cluster through the docker CLI.

use anyhow::ensure;
use shoal_tests::command::run_with_input;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

#[test]
fn containers_as_docker_runs_them() -> anyhow::Result<()> {
    let lab = Lab::up_with("eng", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    let run = |args: &[&str]| {
        let mut all = vec!["run", "--rm"];
        all.extend(args);
        lab.docker("m1", &all)
    };
    ensure!(run(&[image::NAME, "echo", "hello"])?.ok()? == "hello");
    ensure!(
        run(&[image::NAME, "sh", "-c", "exit 7"])?.code == 7,
        "exit status"
    );
    ensure!(
        run(&[image::NAME, "/no/such"])?.code == 127,
        "no such command"
    );
    ensure!(
        run(&[
            "-e",
            "A=b",
            "-w",
            "/tmp",
            "-u",
            "web",
            image::NAME,
            "sh",
            "-c",
            "echo $A; id -u; ls -d ."
        ])?
        .ok()?
            == "b\n1000\n."
    );
    let runtime = [
        "--runtime",
        "libcontainer",
        "--init",
        image::NAME,
        "sh",
        "-c",
        "echo from libcontainer",
    ];
    ensure!(run(&runtime)?.ok()? == "from libcontainer");
    let to_log = "echo through init > /proc/1/fd/1";
    ensure!(run(&["--init", image::NAME, "sh", "-c", to_log])?.ok()? == "through init");
    ensure!(
        run(&["--runtime", "nosuch", image::NAME, "true"])?
            .refused()?
            .contains("runtime name: nosuch")
    );
    let caps = run(&[image::NAME, "sh", "-c", "cat /proc/self/status"])?.ok()?;
    ensure!(
        caps.contains("CapEff:\t00000000a80425fb"),
        "default capabilities: {caps}"
    );
    ensure!(caps.contains("Seccomp:\t2"), "no seccomp filter: {caps}");
    // The paths of the limits differ between cgroup v1 and v2.
    let show_limits = "cd /sys/fs/cgroup; \
        cat memory/memory.limit_in_bytes pids/pids.max 2>/dev/null || cat memory.max pids.max";
    let limits = ["-m", "32m", "--pids-limit", "20"];
    let limited = run(&[&limits[..], &[image::NAME, "sh", "-c", show_limits]].concat())?.ok()?;
    ensure!(limited == "33554432\n20", "limits: {limited}");
    ensure!(
        run(&["--read-only", image::NAME, "touch", "/x"])?.code != 0,
        "read-only root"
    );
    ensure!(
        run(&["--network", "none", image::NAME, "ip", "-o", "link"])?
            .ok()?
            .lines()
            .count()
            == 1,
        "only loopback"
    );

    lab.docker(
        "m1",
        &[
            "run",
            "-d",
            "--name",
            "web",
            "-p",
            "8080:80",
            image::NAME,
            "sh",
            "-c",
            "echo up; echo page > /www/index.html; exec httpd -f -h /www",
        ],
    )?
    .ok()?;
    until(10, "the published port answers", || {
        lab.on(
            "m1",
            &[
                "timeout",
                "2",
                "busybox",
                "wget",
                "-q",
                "-O",
                "-",
                "http://127.0.0.1:8080/",
            ],
        )?
        .ok()
        .map(drop)
    })?;
    ensure!(lab.ok("m1", "logs web")? == "up");
    ensure!(lab.ok("m1", "exec web cat /www/index.html")? == "page");
    ensure!(lab.ok("m1", "top web")?.contains("httpd"));
    ensure!(lab.ok("m1", "stats --no-stream --format {{.PIDs}} web")? == "1");
    ensure!(
        lab.docker("m1", &["run", "--name", "web", image::NAME, "true"])?
            .refused()?
            .contains("already in use")
    );
    ensure!(
        lab.docker("m1", &["rmi", image::NAME])?
            .refused()?
            .contains("web")
            || lab
                .docker("m1", &["rmi", image::NAME])?
                .refused()?
                .contains("container")
    );
    ensure!(
        lab.docker("m1", &["rm", "web"])?
            .refused()?
            .contains("running")
    );
    lab.ok("m1", "stop -t 1 web")?;
    ensure!(
        lab.ok("m1", "ps -a --filter name=web --format {{.Status}}")?
            .starts_with("Exited")
    );
    lab.ok("m1", "rm web")?;
    lab.down()
}

#[test]
fn volumes_keep_files_and_networks_resolve_names() -> anyhow::Result<()> {
    let lab = Lab::up_with("vol", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    lab.docker(
        "m1",
        &[
            "run",
            "--rm",
            "-v",
            "data:/data",
            image::NAME,
            "sh",
            "-c",
            "echo kept > /data/x",
        ],
    )?
    .ok()?;
    ensure!(
        lab.docker(
            "m1",
            &[
                "run",
                "--rm",
                "-v",
                "data:/data:ro",
                image::NAME,
                "cat",
                "/data/x"
            ]
        )?
        .ok()?
            == "kept"
    );
    ensure!(lab.ok("m1", "volume ls -q")? == "data");
    lab.ok("m1", "volume rm data")?;
    lab.ok("m1", "network create lan")?;
    lab.docker(
        "m1",
        &[
            "run",
            "-d",
            "--name",
            "server",
            "--network",
            "lan",
            "--network-alias",
            "alias",
            image::NAME,
            "sleep",
            "1000",
        ],
    )?
    .ok()?;
    for name in ["server", "alias"] {
        lab.docker(
            "m1",
            &[
                "run",
                "--rm",
                "--network",
                "lan",
                image::NAME,
                "ping",
                "-c",
                "1",
                "-W",
                "2",
                name,
            ],
        )?
        .ok()?;
    }
    ensure!(
        lab.docker("m1", &["network", "rm", "lan"])?
            .refused()?
            .contains("active endpoints")
    );
    // Containers that share a network namespace also share the hostname. The networks `host` and
    // `none` cannot be combined with others.
    lab.docker(
        "m1",
        &[
            "run",
            "-d",
            "--name",
            "alone",
            "--hostname",
            "box",
            "--network",
            "none",
            image::NAME,
            "sleep",
            "1000",
        ],
    )?
    .ok()?;
    let guest = [
        "run",
        "--rm",
        "--network",
        "container:alone",
        image::NAME,
        "hostname",
    ];
    ensure!(lab.docker("m1", &guest)?.ok()? == "box");
    let host_network = lab.ok("m1", "network inspect -f {{.Id}} host")?;
    for network in ["lan", "host", &host_network] {
        let refused = lab
            .docker("m1", &["network", "connect", network, "alone"])?
            .refused()?;
        ensure!(
            refused.contains("container cannot be"),
            "{network}: {refused}"
        );
    }
    ensure!(
        lab.docker("m1", &["network", "connect", "none", "server"])?
            .refused()?
            .contains("private (none) mode")
    );
    ensure!(
        lab.docker("m1", &["exec", "-u", "nobody-knows", "alone", "true"])?
            .code
            == 1
    );
    lab.ok("m1", "rm -f alone")?;
    lab.ok("m1", "rm -f server")?;
    lab.ok("m1", "network rm lan")?;
    // A link is removed by the name of the container and the alias of the link.
    lab.ok(
        "m1",
        &format!(
            "run -d --name store {} sleep 1000",
            shoal_tests::image::NAME
        ),
    )?;
    lab.ok(
        "m1",
        &format!(
            "run -d --name user --link store:shop {} sleep 1000",
            shoal_tests::image::NAME
        ),
    )?;
    lab.ok("m1", "rm --link user/shop")?;
    ensure!(
        lab.ok("m1", "inspect --format {{.HostConfig.Links}} user")? == "[]",
        "the link still exists"
    );
    ensure!(
        lab.docker("m1", &["rm", "--link", "user/shop"])?
            .refused()?
            .contains("No such container: user/shop")
    );

    // If several networks have a name, priority and the networks' names decide, not the order of the flags.
    for network in ["one", "two"] {
        lab.ok("m1", &format!("network create {network}"))?;
        let flags = format!("--name in-{network} --network {network} --network-alias db");
        lab.ok("m1", &format!("run -d {flags} {} sleep 1000", image::NAME))?;
    }
    lab.ok("m1", "network connect one in-two")?;
    let first = lab.ok("m1", "exec in-two nslookup db")?;
    let format = "{{.NetworkSettings.Networks.one.IPAddress}}";
    let wanted = lab.ok("m1", &format!("inspect --format {format} in-one"))?;
    ensure!(first.contains(&wanted), "{first}");
    lab.down()
}

#[test]
fn containers_keep_running_without_their_daemon() -> anyhow::Result<()> {
    let lab = Lab::up_with("restore", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    lab.docker(
        "m1",
        &[
            "run",
            "-d",
            "--name",
            "count",
            image::NAME,
            "sh",
            "-c",
            "i=0; while true; do echo $i; i=$((i+1)); sleep 0.01; done",
        ],
    )?
    .ok()?;
    let pid = lab.ok("m1", "inspect count --format {{.State.Pid}}")?;
    for round in 1..=5 {
        until(10, "the container writes more lines", || {
            let lines = lab.ok("m1", "logs count")?.lines().count();
            ensure!(lines >= round * 50, "{lines}");
            Ok(())
        })?;
        lab.shoal(&["kill", "m1", "-9"])?.ok()?;
        lab.shoal(&["start", "m1"])?.ok()?;
    }
    ensure!(
        lab.ok("m1", "inspect count --format {{.State.Pid}}")? == pid,
        "the container has another process"
    );
    lab.ok("m1", "stop -t 0 count")?;
    let logs = lab.ok("m1", "logs count")?;
    for (expected, line) in logs.lines().enumerate() {
        ensure!(line == expected.to_string(), "line {expected} is {line}");
    }
    ensure!(
        logs.lines().count() > 250,
        "too few lines for a meaningful test"
    );
    lab.down()
}

#[test]
fn scripts_that_replace_containers_find_them_and_connect_them_again() -> anyhow::Result<()> {
    let lab = Lab::up_with("replace", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    lab.ok(
        "m1",
        &format!("create --name base --network host {} true", image::NAME),
    )?;
    // All these images have the same layers.
    for (parent, name) in [("base", "web"), ("base", "worker"), ("worker", "helper")] {
        lab.ok("m1", &format!("commit -m {name} {parent} {name}"))?;
        lab.ok("m1", &format!("create --name {name} {name} true"))?;
    }
    for (image, names) in [
        ("web", "web"),
        ("worker", "helper worker"),
        (image::NAME, "helper worker web base"),
    ] {
        let found = lab.ok(
            "m1",
            &format!("ps -a -f ancestor={image} --format {{{{.Names}}}}"),
        )?;
        ensure!(found.replace('\n', " ") == names, "{image}: {found}");
    }

    lab.docker(
        "m1",
        &["commit", "-c", r#"ENTRYPOINT [""]"#, "web", "plain"],
    )?
    .ok()?;

    lab.ok("m1", "network disconnect -f host base")?;
    lab.docker("m1", &["network", "connect", "bridge", "base"])?
        .refused()?;
    lab.docker("m1", &["network", "connect", "host", "web"])?
        .refused()?;
    lab.ok("m1", "network connect host base")?;
    let networks = lab.ok("m1", "ps -a -f name=base --format {{.Networks}}")?;
    ensure!(networks == "host", "{networks}");
    lab.ok("m1", "start -a base")?;
    lab.down()
}

#[test]
fn a_build_finds_an_image_by_its_id() -> anyhow::Result<()> {
    let lab = Lab::up_with("from-id", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    let id = lab.ok("m1", "images -q --no-trunc")?;
    let digits = id.trim_start_matches("sha256:");
    for name in [&id, digits, &digits[..12]] {
        let mut build = lab.docker_command("m1", &["build", "--pull", "-t", "made", "-"]);
        build.env("DOCKER_BUILDKIT", "0");
        let text = format!("FROM {name}\nCOPY --from={name} /bin/busybox /copy\n");
        run_with_input(build, text.as_bytes())?.ok()?;
        lab.ok("m1", "run --rm made ls /copy")?;
    }
    lab.down()
}

#[test]
fn a_build_with_pull_needs_the_registry() -> anyhow::Result<()> {
    let lab = Lab::up_with("must-pull", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    lab.ok(
        "m1",
        &format!("tag {} 127.0.0.1:1/base", shoal_tests::image::NAME),
    )?;
    let build = |pull| {
        let mut build = lab.docker_command("m1", &["build", pull, "-"]);
        build.env("DOCKER_BUILDKIT", "0");
        run_with_input(build, b"FROM 127.0.0.1:1/base\nRUN true\n")
    };
    build("--pull=false")?.ok()?;
    let refused = build("--pull")?.refused()?;
    ensure!(refused.contains("refused"), "{refused}");
    lab.down()
}
