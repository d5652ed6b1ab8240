//! Tests options and events on which tools for dockerd rely.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::binary;

use super::host::Host;
use super::until;

#[test]
fn unusual_options_work_or_are_refused() -> anyhow::Result<()> {
    let host = Host::new("unusual")?;
    let again = format!("--host=unix://{}", host.path("a.sock"));
    let daemon = host.start("a", &[&again, "--bridge=none", "--init-path=tini-static"])?;
    daemon.load_image()?;
    let first = daemon.ok(&["run", "--rm", "--init", NAME, "/proc/1/exe", "--version"])?;
    ensure!(first.contains("tini"), "{first}");

    let gateway = ["create", "--add-host=up:host-gateway", NAME, "true"];
    let said = daemon.docker(&gateway)?.refused()?;
    ensure!(said.contains("--host-gateway-ip"), "{said}");
    Ok(())
}

#[test]
fn a_signal_is_announced_before_the_exit_that_it_causes() -> anyhow::Result<()> {
    let host = Host::new("signals")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.ok(&["create", "--name", "job", NAME, "sleep", "1000"])?;
    for end in ["stop -t 0 job", "kill job", "rm -f job"] {
        daemon.ok(&["start", "job"])?;
        daemon.ok(&Vec::from_iter(end.split(' ')))?;
    }

    let events = "events --since=1 --until=0s -f event=kill -f event=die --format \
        {{.Action}}{{with(.Actor.Attributes.signal)}}{{.}}{{end}}";
    // The list ends before the present second.
    until(10, "all events are listed", || {
        let events = daemon.ok(&Vec::from_iter(events.split(' ')))?;
        let events = events.replace('\n', " ");
        ensure!(events == "kill15 kill9 die kill9 die kill9 die", "{events}");
        Ok(())
    })?;
    Ok(())
}

#[test]
fn files_and_flags_work_as_people_write_them() -> anyhow::Result<()> {
    let host = Host::new("written")?;
    let utf16 = |name: &str, text: &str| {
        let text = format!("\u{feff}{text}\r\n");
        let bytes = text.encode_utf16().flat_map(u16::to_le_bytes);
        std::fs::write(host.path(name), Vec::from_iter(bytes))
    };
    let profile = r#"{"DefaultAction": "SCMP_ACT_ALLOW",
        "Syscalls": [{"Names": ["mkdir", "mkdirat"], "Action": "SCMP_ACT_ERRNO"}]}"#;
    utf16("seccomp.json", profile)?;
    let file = serde_json::json!({"log-level": "INFO", "host-gateway-ips": ["10.0.0.1", "fd00::1"],
        "exec-opts": ["native.cgroupdriver=systemd"], "log-opts": {"tag": null},
        "default-address-pools": [{"base": "fd00::/48", "size": 64}], "seccomp-profile": host.path("seccomp.json")});
    utf16("a.json", &file.to_string())?;
    let nothing = [&host.dockerd()?, "--validate", "--config-file", "/dev/null"];
    host.run(&nothing)?.ok()?;

    let daemon = host.start("a", &["--mtu=1300", "--mtu=1400", "--iptables=false"])?;
    for line in ["the API listens", "ignoring the option native.cgroupdriver"] {
        ensure!(daemon.log().contains(line), "{}", daemon.log());
    }
    daemon.load_image()?;
    let said = daemon.script(
        "--rm --runtime io.containerd.runc.v2",
        "mkdir /a 2>&1; cat /sys/class/net/eth0/mtu",
    )?;
    ensure!(said.ends_with("Operation not permitted\n1400"), "{said}");

    daemon.script(
        "-d --name web -p 8080:80",
        "echo hello > /index.html; httpd -f",
    )?;
    until(10, "the port answers without rules", || {
        let page = host.run(&["curl", "-sS", "127.0.0.1:8080"])?.ok()?;
        ensure!(page == "hello", "{page}");
        Ok(())
    })?;
    let versions = "version --format {{.Server.Version}},{{.Server.Platform.Name}}";
    let versions = daemon.line(versions)?;
    ensure!(versions.starts_with("28.5.2,Shoal"), "{versions}");
    ensure!(daemon.line("info --format {{.ServerVersion}}")? == "28.5.2");
    daemon.line("rm -f web").map(drop)
}

#[test]
fn odd_networks_work() -> anyhow::Result<()> {
    let host = Host::new("odd")?;
    host.run(&["iptables", "--policy", "FORWARD", "DROP"])?
        .ok()?;
    // A VPN claims all private addresses.
    let vpn = "ip link add vpn up type bridge && ip address add 100.64.0.2/24 dev vpn && \
        for to in 172.16.0.0/12 192.168.0.0/16 128.0.0.0/1; do ip route add $to via 100.64.0.1; done";
    host.run(&["sh", "-c", vpn])?.ok()?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("network create --subnet 10.77.2.0/32 single")?;
    daemon.line("network create --subnet 10.77.1.0/31 pair")?;
    let named = "network create -o com.docker.network.bridge.name";
    daemon.line(&format!("{named}=br.a a"))?;
    let page = "echo hello > /index.html; httpd -f";
    daemon.script("-d --name web --network a -p 8080:80", page)?;
    daemon.line(&format!("{named}=br_a --internal b"))?;
    until(10, "the port answers another network", || {
        let page = daemon.script("--rm --network pair", "timeout 3 wget -qO- 10.77.1.0:8080")?;
        ensure!(page == "hello", "{page}");
        Ok(())
    })?;
    daemon.line("rm -f web").map(drop)
}

#[test]
fn clients_that_read_only_the_status_get_what_they_asked_for() -> anyhow::Result<()> {
    let host = Host::new("status")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line(&format!("save -o {} IMAGE", host.path("saved.tar")))?;
    daemon.line("rmi IMAGE")?;
    let archive = std::fs::read(host.path("saved.tar"))?;
    let post = |path: &str, length: usize| {
        let mut socket = UnixStream::connect(host.path("a.sock"))?;
        let head = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
        socket.write_all(head.as_bytes())?;
        anyhow::Ok(BufReader::new(socket))
    };

    // Such a client would stop its upload at the first byte of the answer.
    let mut load = post("/images/load?quiet=0", archive.len())?;
    let (most, rest) = archive.split_at(archive.len() - 2048);
    load.get_mut().write_all(most)?;
    let pause = std::time::Duration::from_millis(500);
    load.get_ref().set_read_timeout(Some(pause))?;
    ensure!(
        load.fill_buf().is_err(),
        "the answer began during the upload"
    );
    load.get_mut().write_all(rest)?;
    load.get_ref().set_read_timeout(None)?;
    ensure!(load.fill_buf()?.starts_with(b"HTTP/1.1 200"));
    drop(load);

    daemon.line("run -dt --name shell IMAGE sh")?;
    for (query, expected) in [
        ("h=1", r#"invalid resize width \"\": invalid syntax"#),
        (
            "h=-1&w=1",
            r#"invalid resize height \"-1\": value out of range"#,
        ),
        ("h=5000000000&w=1", "value out of range"),
        ("h=70000&w=1", "200 OK"),
    ] {
        let mut answer = post(&format!("/containers/shell/resize?{query}"), 0)?;
        let mut lines = std::iter::from_fn(|| {
            let mut line = String::new();
            answer
                .read_line(&mut line)
                .ok()
                .filter(|length| *length > 0)?;
            Some(line)
        });
        let last = lines.find(|line| line.contains("200 OK") || line.starts_with('{'));
        ensure!(
            last.as_ref().is_some_and(|line| line.contains(expected)),
            "{query}: {last:?}"
        );
    }
    daemon.line("rm -f shell").map(drop)
}

#[test]
fn lost_log_lines_are_reported_in_the_log_of_the_daemon() -> anyhow::Result<()> {
    let host = Host::new("lost")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let id = daemon.line("create IMAGE busybox seq 100000")?;
    let folder = host.path(&format!("a/data/containers/{id}"));
    host.run(&["mount", "-t", "tmpfs", "-o", "size=256k", "small", &folder])?
        .ok()?;
    let ran = daemon.line(&format!("start -a {id}"));
    host.run(&["umount", "--lazy", &folder])?.ok()?;
    ran?;
    until(10, "the daemon warns", || {
        let log = daemon.log();
        let is_warning = |line: &str| line.contains("cannot write the log") && line.contains(&id);
        ensure!(log.lines().any(is_warning), "{log}");
        Ok(())
    })?;
    Ok(())
}

#[test]
fn images_for_vpns_and_other_old_habits_work() -> anyhow::Result<()> {
    let host = Host::new("images")?;
    // Hardened hosts start the daemon with this umask.
    let program = std::fs::canonicalize(binary())?;
    let wrapper = format!(
        "#!/bin/sh\numask 077; exec {} daemon \"$@\"",
        program.display()
    );
    host.run(&["chmod", "+x", &host.write("dockerd", &wrapper)?])?
        .ok()?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("run --rm -u 1000 IMAGE cat /etc/resolv.conf /etc/hosts")?;
    let ignored = daemon.line("run --rm IMAGE grep SigIgn /proc/self/status")?;
    ensure!(ignored == "SigIgn:\t0000000000000000", "{ignored}");
    let tunnel = "mkdir /dev/net && busybox mknod /dev/net/tun c 10 200 && busybox tunctl -t tun0 > /dev/null; \
        cd /proc/sys/net/ipv6/conf && cat tun0/disable_ipv6 eth0/disable_ipv6";
    let disabled = daemon.script("--rm --cap-add NET_ADMIN", tunnel)?;
    ensure!(disabled == "0\n1", "{disabled}");
    let minor = daemon.script(
        "--rm -v /dev/urandom:/dev/random",
        "busybox stat -c %T /dev/random",
    )?;
    ensure!(minor == "9", "{minor}");

    daemon.line("run -d --name db --security-opt no-new-privileges IMAGE sleep 1000")?;
    let status = daemon.line("exec --privileged db grep -E NoNew|Seccomp: /proc/self/status")?;
    ensure!(status == "NoNewPrivs:\t1\nSeccomp:\t2", "{status}");
    let capabilities = |flag| daemon.line(&format!("exec {flag} db grep CapEff /proc/self/status"));
    ensure!(capabilities("--privileged")? != capabilities("")?);
    daemon.ok(&["commit", "--change", "VOLUME data", "db", "relative"])?;
    daemon.line("run --rm relative grep /data /proc/mounts")?;

    // The client asks for the exit status of a command when the container may have ended already.
    let socket = host.path("a.sock");
    let curl = |path: &str, more: &[&str]| {
        let url = format!("http://a{path}");
        let words = [&["curl", "-sSf", "--unix-socket", &socket, &url], more].concat();
        let text = host.run(&words)?.ok()?;
        anyhow::Ok(serde_json::from_str::<serde_json::Value>(&text).unwrap_or_default())
    };
    let exec = curl("/containers/db/exec", &["--json", r#"{"Cmd": ["false"]}"#])?;
    let exec = format!("/exec/{}", exec["Id"].as_str().unwrap_or_default());
    curl(&format!("{exec}/start"), &["--json", "{}"])?;
    daemon.line("stop -t 0 db")?;
    ensure!(curl(&format!("{exec}/json"), &[])?["ExitCode"].is_i64());
    daemon.line("rm db")?;
    ensure!(curl(&format!("{exec}/json"), &[]).is_err());
    Ok(())
}

#[test]
fn requests_of_simple_clients_are_understood() -> anyhow::Result<()> {
    let host = Host::new("simple")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.script(
        "-d --name web",
        "trap 'echo reloaded' HUP; echo up; while :; do sleep 0.1; done",
    )?;
    let socket = host.path("a.sock");
    let curl = |path: &str, more: &[&str]| {
        let url = format!("http://a{path}");
        let curl = [
            "curl",
            "-sSi",
            "--path-as-is",
            "--unix-socket",
            &socket,
            &url,
        ];
        anyhow::Ok(host.run(&[&curl, more].concat())?.out)
    };
    let logged = |line: &str| {
        until(10, "the line is in the log", || {
            let log = curl(
                "//v1.45//containers//web/logs?stdout=1&since=-62135596800.000000000",
                &[],
            )?;
            ensure!(
                log.contains("\nApi-Version: ") && log.contains(line),
                "{log}"
            );
            Ok(())
        })
    };
    logged("up\n")?;
    curl("/containers/web/kill", &["-d", "signal=HUP"])?;
    logged("reloaded")?;
    until(20, "past events arrive", || {
        let events = curl("/events?since=0", &["--max-time", "1"])?;
        ensure!(events.contains(r#""Action":"start""#), "{events}");
        Ok(())
    })?;
    let volume = curl("/volumes/create", &["-X", "POST"])?;
    ensure!(volume.starts_with("HTTP/1.1 201"), "{volume}");

    // Collectors expect a time in front of each part of a long line.
    daemon.script("--name long", "printf '%40000s\\n' x")?;
    let log = daemon.line("logs --timestamps long")?;
    ensure!(log.matches("Z ").count() == 3, "{}", log.replace(' ', ""));
    daemon.line("rm -f web").map(drop)
}

#[test]
fn shared_mounts_reach_the_host_from_the_disk_of_the_data_root() -> anyhow::Result<()> {
    let host = Host::new("shared")?;
    std::fs::create_dir_all(host.path("disk/fuse/remote"))?;
    let disk = host.path("disk");
    host.run(&["mount", "--bind", "--make-shared", &disk, &disk])?
        .ok()?;
    let tried = || {
        let daemon = host.start("disk", &[])?;
        daemon.load_image()?;
        let flags = format!(
            "--rm --cap-add SYS_ADMIN --security-opt apparmor=unconfined -v {disk}/fuse:/m:rshared"
        );
        daemon.script(
            &flags,
            "mount -t tmpfs remote /m/remote && touch /m/remote/file",
        )?;
        let mounts = std::fs::read_to_string("/proc/self/mounts")?;
        ensure!(mounts.contains("disk/fuse/remote tmpfs"), "{mounts}");
        ensure!(!mounts.contains("disk/data/image"), "{mounts}");
        daemon.stop()
    };
    let result = tried();
    host.run(&["umount", "--recursive", "--lazy", &disk])?
        .ok()?;
    result
}

#[test]
fn a_former_name_stays_if_it_is_an_alias_or_the_host_name() -> anyhow::Result<()> {
    let host = Host::new("renamed")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let docker = |line: &str| daemon.ok(&Vec::from_iter(line.split(' ')));
    docker("network create net")?;
    for (old, flag) in [("db", "--network-alias=db"), ("web", "--hostname=web")] {
        docker(&format!(
            "run -d --init --network net --name {old} {flag} {NAME} sleep 1000"
        ))?;
        docker(&format!("rename {old} new-{old}"))?;
        for name in [old, &format!("new-{old}")] {
            docker(&format!("exec new-db nslookup -type=a {name}."))?;
        }
        let names = docker(&format!(
            "inspect -f {{{{.NetworkSettings.Networks.net.DNSNames}}}} new-{old}"
        ))?;
        ensure!(names.starts_with(&format!("[new-{old} ")), "{names}");
    }
    Ok(())
}

#[test]
fn a_copied_mac_address_cuts_no_container_off() -> anyhow::Result<()> {
    let host = Host::new("copied")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let docker = |line: &str| daemon.ok(&Vec::from_iter(line.split(' ')));
    let run =
        |name: &str, flag: &str| docker(&format!("run -d --name {name} {flag} {NAME} sleep 1000"));
    let setting = |name: &str, field: &str| {
        docker(&format!(
            "inspect -f {{{{.NetworkSettings.Networks.bridge.{field}}}}} {name}"
        ))
    };
    // One attempt is too short for the kernel to notice an outdated neighbour by itself.
    let reaches = |from: &str, to: &str| {
        let addr = setting(to, "IPAddress")?;
        docker(&format!("exec {from} ping -c 1 -W 4 {addr}")).map(drop)
    };
    for name in ["client", "first", "second"] {
        run(name, "--init")?;
        reaches("client", name)?;
    }

    // The copy gets the IP address of the first container, and the MAC address of the second one.
    let mac = setting("second", "MacAddress")?;
    docker("rm -f first second")?;
    run("copy", &format!("--mac-address={mac}"))?;
    ensure!(setting("copy", "MacAddress")? == mac);
    run("next", "--init")?;
    let all_reach_each_other = || {
        ensure!(setting("copy", "MacAddress")? != setting("next", "MacAddress")?);
        reaches("client", "copy")?;
        reaches("client", "next")?;
        reaches("copy", "next")
    };
    all_reach_each_other()?;

    // Now the usual owner of the MAC address is there first.
    docker("kill copy next")?;
    run("third", "--init")?;
    docker("start next copy")?;
    ensure!(setting("next", "MacAddress")? == mac);
    reaches("client", "third")?;
    all_reach_each_other()
}

#[test]
fn a_pinned_daemon_does_not_pin_its_containers() -> anyhow::Result<()> {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

    let host = Host::new("pinned")?;
    let all = sched_getaffinity(None)?;
    let mut one = CpuSet::new();
    one.set(sched_getcpu());
    sched_setaffinity(None, &one)?;
    let daemon = host.start("a", &[]);
    sched_setaffinity(None, &all)?;
    let daemon = daemon?;

    daemon.load_image()?;
    daemon.line("run -d --name app IMAGE sleep 999")?;
    for line in ["run --rm IMAGE busybox nproc", "exec app busybox nproc"] {
        let count: u32 = daemon.line(line)?.parse()?;
        ensure!(count >= all.count(), "{line}: {count}");
    }
    daemon.line("rm -f app")?;
    daemon.stop()
}

#[test]
fn an_import_takes_the_architecture_that_uname_prints() -> anyhow::Result<()> {
    let host = Host::new("uname")?;
    let daemon = host.start("a", &[])?;
    let archive = host.path("root.tar");
    std::fs::write(&archive, shoal_tests::image::busybox()?)?;
    for (given, stored) in [("linux/x86_64", "amd64"), ("aarch64", "arm64")] {
        daemon.line(&format!("import --platform {given} {archive} base"))?;
        let shown = daemon.line("inspect -f {{.Architecture}} base")?;
        ensure!(shown == stored, "{given}: {shown}");
    }
    daemon.stop()
}

#[test]
fn options_that_dockerd_tolerates_work() -> anyhow::Result<()> {
    let host = Host::new("tolerated")?;
    let options = r#"{"bridge": "docker0", "log-opts": {"labels-regex": "^com[\\w-.]+"},
        "default-ulimits": {"as": {"Name": "as", "Soft": 1073741824, "Hard": 1073741824}}}"#;
    host.write("a.json", options)?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let limit = daemon.script("--name site-1 --expose 0 -P", "ulimit -v")?;
    ensure!(limit == "1048576", "{limit}");
    let found = daemon.line(r"ps -a --format {{.Names}} -f name=^site[\w-.]+$")?;
    ensure!(found == "site-1", "{found}");
    daemon.line("rm site-1")?;
    daemon.stop()
}

#[test]
fn a_daemon_starts_with_unusable_defaults_and_warns_of_them() -> anyhow::Result<()> {
    let host = Host::new("unusable")?;
    let ipv6 = "--fixed-cidr-v6=fd00:1::/64";
    let daemon = host.start("a", &[ipv6, "--log-opt=env-regex=("])?;
    for warning in [
        "need the option ipv6",
        "containers cannot start",
        "log-opts",
    ] {
        ensure!(daemon.log().contains(warning), "{}", daemon.log());
    }
    daemon.stop()
}
