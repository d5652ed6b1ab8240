//! A team's tools: the released client, the port for users, and the dashboard that the managers serve.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::{Context as _, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::command::{CommandOutput, Process, command, run, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::machines::Machines;
use shoal_tests::wait::until;
use shoal_tests::{browser, image};

/// The address that `tests/check.sh` has given the release.
const ADDRESS: &str = "https://releases.test/v1";

const HTTPS_SERVER: &str = "
import http.server, os, ssl, sys
os.chdir(sys.argv[1])
server = http.server.ThreadingHTTPServer(('', 8443), http.server.SimpleHTTPRequestHandler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain('cert.pem', 'key.pem')
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()";

const SHOP: &str = r#"
services:
  web:
    image: IMAGE
    command: [sh, -c, "echo hello >/tmp/index.html; exec httpd -f -p 80 -h /tmp"]
    init: true
    deploy: {replicas: 2, labels: {shoal.route: "shop.test:80"}}
"#;

/// A machine with ssh, curl and git. It finds the release on the host `m3`.
struct Laptop {
    server: Process,
    machines: Machines,
    release: String,
}

impl Laptop {
    fn up() -> anyhow::Result<Self> {
        let release = std::env::var("SHOAL_TEST_RELEASE").context("use tests/run")?;
        let machines = Machines::up("team-release", 3)?;
        let folder = &machines.folder;
        fs::create_dir_all(format!("{folder}/site/v1"))?;
        for file in fs::read_dir(&release)? {
            let file = file?;
            symlink(
                file.path(),
                format!("{folder}/site/v1/{}", file.file_name().display()),
            )?;
        }

        let certify = "cd \"$0\"/site; openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem \
                       -subj /CN=releases.test -addext subjectAltName=DNS:releases.test";
        run("sh", &["-ec", certify, folder])?.ok()?;
        let host = machines.lab.address("m3")?;
        let options = format!(
            "noproxy = \"*\"\nconnect-to = \"releases.test:443:{host}:8443\"\ncacert = {folder}/site/cert.pem\n"
        );
        fs::write(format!("{folder}/.curlrc"), options)?;

        let mut server = command(
            &binary(),
            &["lab", "run", "--name", &machines.lab.name, "m3", "--"],
        );
        server.args(["python3", "-c", HTTPS_SERVER, &format!("{folder}/site")]);
        let laptop = Self {
            server: Process(server.spawn()?),
            machines,
            release,
        };
        until(60, "the release is served", || {
            laptop
                .ok(&format!("curl -fsSO {ADDRESS}/install.sh"))
                .map(drop)
        })?;
        Ok(laptop)
    }

    fn run(&self, script: &str) -> anyhow::Result<CommandOutput> {
        let folder = &self.machines.folder;
        let mut shell = self.machines.laptop("sh", &["-ec", script]);
        shell
            .current_dir(folder)
            .env("CURL_HOME", folder)
            .env("USER", "ann")
            .env_remove("SUDO_USER");
        shell.env("PATH", format!("{folder}/bin:/usr/bin:/bin"));
        shell.env("SHOAL_INSTALL_DIR", format!("{folder}/bin"));
        run_with_input(shell, b"")
    }

    fn ok(&self, script: &str) -> anyhow::Result<String> {
        self.run(script)?.ok().with_context(|| script.to_owned())
    }

    /// Runs a command that must fail while the server has a forged file, which even `SHA256SUMS` may vouch for.
    fn refuses_forged(&self, name: &str, is_listed: bool, script: &str) -> anyhow::Result<()> {
        let list = if is_listed {
            format!("rm SHA256SUMS; sha256sum {name} >SHA256SUMS")
        } else {
            String::new()
        };
        self.ok(&format!(
            "cd site/v1; rm {name}; printf '#!/bin/sh\\n' >{name}; {list}"
        ))?;
        let refusal = self.run(script)?.refused()?;
        ensure!(refusal.contains("is damaged"), "{refusal}");
        self.ok(&format!(
            "ln -sf {0}/{name} {0}/SHA256SUMS site/v1",
            self.release
        ))
        .map(drop)
    }
}

/// Returns the status and the body of a host's page, as a node's proxy answers.
fn fetch(lab: &Lab, node: &str, url: &str) -> anyhow::Result<String> {
    let place = format!("::{}:", lab.address(node)?);
    let flags = [
        "-sSk",
        "-m10",
        "--noproxy",
        "*",
        "-w",
        " %{http_code}",
        "--connect-to",
        &place,
        url,
    ];
    run("curl", &flags)?.ok()
}

fn until_served(lab: &Lab, node: &str, url: &str, end: &str) -> anyhow::Result<()> {
    until(90, url, || {
        let page = fetch(lab, node, url)?;
        ensure!(page.ends_with(end), "{page}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn a_laptop_without_rust_gets_from_a_download_to_https_on_three_servers() -> anyhow::Result<()> {
    let laptop = Laptop::up()?;
    let machines = &laptop.machines;
    let architecture = laptop.ok("dpkg --print-architecture")?;
    laptop.refuses_forged(
        &format!("shoal-client-linux-{architecture}"),
        false,
        "sh install.sh",
    )?;
    assert_eq!(laptop.ok("ls -A bin")?, "ssh");
    laptop.ok(&format!("curl -fsSL {ADDRESS}/install.sh | sh"))?;
    ensure!(laptop.run("shoal daemon")?.refused()?.contains("client"));

    fs::write(machines.path("m1", "var/home/.bashrc"), "printf Welcome")?;
    let add = "shoal machine add ada@m1 m2 m3";
    let program = format!("shoal-{architecture}");
    laptop.refuses_forged(&program, true, add)?;
    laptop.refuses_forged(&program, false, &format!("{add} --release {ADDRESS}"))?;
    for host in &machines.names {
        machines
            .on(
                host,
                "test ! -e /usr/local/bin/shoal -a ! -e /usr/local/lib/shoal",
            )?
            .ok()?;
    }
    laptop.ok(add)?;
    ensure!(
        laptop
            .ok("shoal swarm upgrade")?
            .contains("have this release already")
    );

    // A shared login must not keep a user from its new group.
    let as_bob = "shoal -H ssh://bob@m1 node ls";
    laptop.run(as_bob)?.refused()?;
    machines.on("m1", "gpasswd --add bob shoal")?.ok()?;
    laptop.ok(as_bob)?;

    // From here on, the servers refuse each further login.
    laptop.ok("shoal node ls")?;
    for host in &machines.names {
        let refuse = "iptables -A INPUT -p tcp --dport 22 --syn -j REJECT";
        machines.lab.on(host, &["sh", "-c", refuse])?.ok()?;
    }
    let folder = &machines.folder;
    fs::write(format!("{folder}/image.tar"), image::busybox()?)?;
    fs::create_dir(format!("{folder}/shop"))?;
    fs::write(
        format!("{folder}/shop/compose.yaml"),
        SHOP.replace("IMAGE", image::NAME),
    )?;
    laptop.ok(&format!(
        "shoal import - {} <image.tar; cd shop; git init -qb trunk; git add .
         git -c user.name=a -c user.email=a@a.test commit -qm 'Open the shop'; shoal stack deploy shop",
        image::NAME
    ))?;
    for host in &machines.names {
        until_served(&machines.lab, host, "https://shop.test/", "hello\n 200")?;
    }

    let history = "shoal service history --format '{{.Author}}|{{.Message}}' shop_web";
    let revision = laptop.ok(history)?;
    ensure!(
        revision.starts_with("ann@")
            && revision.contains(" via ada (claimed)|")
            && revision.ends_with(" trunk: Open the shop"),
        "{revision}"
    );
    let tasks = laptop.ok("shoal stack ps -q shop")?;
    laptop.ok("cd shop; shoal stack deploy --message again shop")?;
    assert_eq!(laptop.ok(history)?, revision);
    let messages = laptop.ok("shoal stack history --format {{.Message}} shop")?;
    ensure!(messages.ends_with(" trunk: Open the shop"), "{messages}");
    assert_eq!(laptop.ok("shoal stack ps -q shop")?, tasks);

    let Laptop {
        server, machines, ..
    } = laptop;
    drop(server);
    machines.down()
}

fn until_problems(lab: &Lab, is_as_wanted: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    until(90, "the problems follow", || {
        let problems = lab.get("m1", "/shoal/v1/problems")?.to_string();
        ensure!(is_as_wanted(&problems), "{problems}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn a_setting_opens_the_port_for_users_on_present_and_later_managers() -> anyhow::Result<()> {
    let lab = Lab::up("team-port", 1, 1)?;
    let refusal = lab
        .own_cli("m1", "user create ci --role viewer -o -")?
        .refused()?;
    ensure!(refusal.contains("--users-port"), "{refusal}");

    lab.own_cli("m1", "swarm update --users-port 2377")?.ok()?;
    until_problems(&lab, |all| all.contains("cannot open port 2377"))?;
    lab.own_cli("m1", "swarm update --users-port 2376")?.ok()?;
    let user = lab.user("m1", "ci", "--role viewer")?;
    user.docker("node ls")?.ok()?;
    until_problems(&lab, |all| !all.contains("cannot open"))?;
    let guess = user.docker("events --until 1s --filter label=revision.author=ann")?;
    ensure!(guess.refused()?.contains("only admins"));

    // The stock CLI sends none of the settings back that it does not know.
    lab.ok("m1", "swarm update --task-history-limit 3")?;
    lab.ok("m1", "node promote w1")?;
    user.shoal(&format!(
        "context update lab --manager tcp://{}:2376",
        lab.address("w1")?
    ))?
    .ok()?;
    until(90, "the new manager accepts the user", || {
        user.docker("node ls")?.ok().map(drop)
    })?;

    lab.own_cli("m1", "swarm update --users-port none")?.ok()?;
    until(30, "the port is closed", || {
        user.docker("node ls")?.refused().map(drop)
    })?;
    lab.down()
}

#[test]
fn a_phone_signs_in_to_the_dashboard_and_only_reads() -> anyhow::Result<()> {
    const SITE: &str = "https://shoal.test/";
    let lab = Lab::up("team-dashboard", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let shoal = |line: &str| lab.own_cli("m1", line);
    shoal("user create ann --role admin --dashboard-only")?.ok()?;
    ensure!(
        shoal("user link ann")?
            .refused()?
            .contains("--dashboard HOST")
    );

    shoal("swarm update --dashboard shoal.test")?.ok()?;
    until_served(&lab, "w1", SITE, " 200")?;
    assert_eq!(fetch(&lab, "w1", "http://shoal.test/")?, "301");
    let server = lab
        .on(
            "m1",
            &[
                "sh",
                "-c",
                "ss -Hltnp sport = :743 | grep -o 'pid=[0-9]*' | cut -c5-",
            ],
        )?
        .ok()?;
    let status = fs::read_to_string(format!("/proc/{server}/status"))?;
    ensure!(
        status.contains("Uid:\t65534") && status.contains("CapEff:\t0000000000000000"),
        "{status}"
    );

    // Strangers write neither to raft nor to the audit log.
    let written = || {
        anyhow::Ok((
            lab.get("m1", "/swarm")?["Version"].clone(),
            shoal("audit")?.ok()?.matches("dashboard.").count(),
        ))
    };
    let before = written()?;
    let wrong = format!("authorization: Bearer {}", "0".repeat(64));
    let guess = [
        "curl",
        "-sk",
        "--noproxy",
        "*",
        "--connect-to",
        "::127.0.0.1:",
        "-XPOST",
        "-H",
        &wrong,
        "-H",
        "origin: https://shoal.test",
        "https://shoal.test/session",
    ];
    until(60, "the guess is refused", || {
        ensure!(lab.on("m1", &guess)?.ok()?.contains("used up"));
        Ok(())
    })?;
    assert_eq!(written()?, before);

    let web = "service create -d --name web --message <i>first</i> -e PASSWORD=hunter2 --mount src=rows,dst=/data --route web.test:80 --init --constraint node.role==manager";
    let mut create = command(&binary(), &["-H", &lab.socket("m1")]);
    create.args(web.split(' ')).args([
        image::NAME,
        "sh",
        "-c",
        "echo hello; exec httpd -f -r hunter2",
    ]);
    run_with_input(create, b"")?.ok()?;
    lab.service(
        "m1",
        "stuck",
        "--constraint node.labels.gpu==yes",
        &["true"],
    )?;
    // Chromium aborts its requests when the machine's addresses change, as other tests make them do.
    let quiet = Namespace::open(format!("/proc/{}/ns/net", lab.daemon("w1")?).as_ref())?;
    until_served(&lab, "w1", "https://web.test/", " 404")?;
    let client = command(&binary(), &["-H", &lab.socket("m1")]);
    quiet.enter(|| browser::run("hosted.js", &client))??;

    // The server comes back after its own end, and the proxy alone turns other subnets away.
    run("kill", &["-9", &server])?.ok()?;
    until_served(&lab, "w1", SITE, " 200")?;
    shoal("swarm update --dashboard-allow 192.0.2.0/24")?.ok()?;
    until_served(&lab, "w1", SITE, " 403")?;
    shoal("swarm update --dashboard none")?.ok()?;
    until(30, "the server has ended", || {
        ensure!(
            lab.on("m1", &["ss", "-Hltn", "sport = :743"])?
                .ok()?
                .is_empty()
        );
        Ok(())
    })?;
    lab.down()
}
