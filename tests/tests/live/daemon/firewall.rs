//! Tests of the daemon beside the firewall of its host.

use anyhow::ensure;
use shoal_tests::lab::binary;

use super::host::Host;
use super::{fetch, serve, until};

#[test]
fn a_host_that_forwards_for_containers_is_no_router_for_others() -> anyhow::Result<()> {
    let host = Host::new("forward")?;
    let run = |words: &[&str]| host.run(words)?.ok();
    let setting = "/proc/sys/net/ipv4/ip_forward";
    let disable = format!("echo 0 > {setting}");
    run(&["sh", "-c", &disable])?;
    // Another program refuses packets with its last rule.
    run(&[
        "nft",
        "table ip cloud { chain forward { type filter hook forward priority 5; reject; }; }",
    ])?;
    let daemon = host.start("a", &[])?;
    ensure!(run(&["cat", setting])? == "1");
    daemon.ok(&[
        "network",
        "create",
        "-o",
        "com.docker.network.bridge.name=lan",
        "lan",
    ])?;
    let rules = run(&["nft", "list", "chain", "ip", "filter", "FORWARD"])?;
    ensure!(rules.contains("policy drop"), "{rules}");
    for rules in [
        rules,
        run(&["nft", "list", "chain", "ip", "cloud", "forward"])?,
    ] {
        ensure!(rules.contains("iifname \"lan\" accept"), "{rules}");
    }

    // The legacy program has rules of its own. Restoring the others changes the form of their comments.
    run(&[
        "sh",
        "-c",
        "saved=$(iptables-nft-save -t filter); echo \"$saved\" | iptables-nft-restore",
    ])?;
    run(&["iptables-legacy", "--policy", "FORWARD", "DROP"])?;
    let accepting = |wanted: usize| {
        for program in ["iptables-legacy", "iptables-nft"] {
            let rules = run(&[program, "--list-rules", "FORWARD"])?;
            ensure!(
                rules.matches(" lan -m comment").count() == wanted,
                "{program}: {rules}"
            );
        }
        Ok(())
    };
    until(10, "both programs show the rules once", || accepting(2))?;
    daemon.ok(&["network", "rm", "lan"])?;
    until(10, "the rules of the removed network are gone", || {
        let rules = run(&["nft", "list", "ruleset"])?;
        ensure!(!rules.contains("\"lan\""), "{rules}");
        accepting(0)
    })?;

    // Nobody needs the default bridge any more.
    daemon.stop()?;
    let links = run(&["ip", "-o", "link"])?;
    ensure!(links.lines().count() == 1, "{links}");
    Ok(())
}

#[test]
fn rules_for_loopback_apply_to_published_ports() -> anyhow::Result<()> {
    let host = Host::new("loopback")?;
    let shell = |script: &str| host.run(&["sh", "-ec", script])?.ok();
    shell("iptables -w -A INPUT ! -i lo -d 127.0.0.0/8 -j REJECT")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    serve(&daemon, "127.0.0.1:8080")?;
    until(10, "the port is open", || fetch(&host, "8080").map(drop))?;

    shell("iptables -w -A OUTPUT -o lo -p tcp --dport 8080 -j REJECT")?;
    ensure!(fetch(&host, "8080").is_err(), "the rule has no effect");
    daemon.line("rm -f web")?;
    daemon.stop()
}

#[test]
fn input_rules_decide_about_published_ports_that_are_not_exempt() -> anyhow::Result<()> {
    let host = Host::new("input")?;
    let shell = |script: &str| host.run(&["sh", "-ec", script])?.ok();
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("run -d --name web -p 8080:80 --stop-signal KILL IMAGE httpd -f -vv -h /etc")?;
    daemon.line("run -d --name client --network none --stop-signal KILL IMAGE sleep 999")?;
    let client = daemon.line("inspect -f {{.State.Pid}} client")?;
    let client = format!("nsenter --target {client} --net");
    shell(&format!(
        "{client} ip link add far up type veth peer name near netns $$
        {client} ip address add 172.30.7.2/24 dev far
        ip address add 172.30.7.1/24 dev near; ip link set near up"
    ))?;
    let fetch = |port: u16| {
        shell(&format!(
            "{client} timeout 2 busybox wget -qO- 172.30.7.1:{port}/hosts"
        ))
    };
    until(10, "the link takes the detour", || {
        shell("nft list ruleset | grep -q '\"near\" :'")?;
        fetch(8080).map(drop)
    })?;

    shell("iptables -w -A INPUT -i near -p tcp -j REJECT")?;
    ensure!(fetch(8080).is_err(), "a new firewall has no effect");
    daemon.script("--rm", "timeout 2 wget -qO- 172.30.7.1:8080/hosts")?;
    shell("iptables -w -I INPUT -s 172.30.7.2 -p tcp --dport 8080 -j ACCEPT")?;
    daemon.line("restart web")?;
    let requests = || {
        anyhow::Ok(
            daemon
                .docker(&["logs", "web"])?
                .err
                .matches("172.30.7.2")
                .count(),
        )
    };
    let before = requests()?;
    until(10, "the container sees the admitted client", || {
        fetch(8080)?;
        ensure!(requests()? > before, "the log lacks the address");
        Ok(())
    })?;
    shell("iptables -w -D INPUT 1")?;

    // Release 0.5 leaves no such file.
    daemon.stop()?;
    std::fs::remove_file(host.path("a/data/network/exempt-ports.json"))?;
    let daemon = host.start("a", &[])?;
    daemon.line("rm -f web")?;
    daemon.line("run -d --name web -p 8080:80 -p 8081:80 IMAGE httpd -f -h /etc")?;
    until(10, "the exempt port is open", || fetch(8080).map(drop))?;
    ensure!(fetch(8081).is_err(), "a new port is exempt");
    let warnings = daemon.line("info -f {{.Warnings}}")?;
    ensure!(warnings.contains("--dport 8080 -j ACCEPT"), "{warnings}");

    let program = std::fs::canonicalize(binary())?.display().to_string();
    shell(&format!(
        "{program} -H {} system obey-firewall",
        daemon.socket
    ))?;
    ensure!(fetch(8080).is_err(), "the exemption goes on");

    daemon.stop()?;
    let daemon = host.start("a", &["--ports-bypass-firewall"])?;
    fetch(8081)?;
    daemon.line("rm -f web client")?;
    daemon.stop()
}

#[test]
fn rules_in_docker_user_guard_published_ports() -> anyhow::Result<()> {
    ["nft", "legacy"].into_iter().try_for_each(guard_with)
}

/// Guards a published port on a host whose `iptables` is of this `kind`.
fn guard_with(kind: &str) -> anyhow::Result<()> {
    let host = Host::new(&format!("user-{kind}"))?;
    let program = format!("/usr/sbin/iptables-{kind}");
    std::os::unix::fs::symlink(program, host.path("iptables"))?;
    let path = format!("{}:/usr/sbin:/usr/bin", host.folder.display());
    let shell = |script: &str| {
        let words = ["env", &format!("PATH={path}"), "sh", "-ec", script];
        host.run(&words)?.ok()
    };
    let start = || host.start_with("a", &[], &[("PATH", &path)]);
    let daemon = start()?;
    daemon.load_image()?;
    serve(&daemon, "8080")?;
    daemon.line("run -d --name client --network none --stop-signal KILL IMAGE sleep 999")?;
    let client = daemon.line("inspect -f {{.State.Pid}} client")?;
    let client = format!("nsenter --target {client} --net");
    shell(&format!(
        "{client} ip link add far up type veth peer name near netns $$
        {client} ip address add 172.30.7.2/24 dev far
        ip address add 172.30.7.1/24 dev near; ip link set near up"
    ))?;
    let fetch = || {
        shell(&format!(
            "{client} timeout 2 busybox wget -qO- 172.30.7.1:8080"
        ))
    };
    until(10, "the port is open", || fetch().map(drop))?;

    shell("iptables -w -I DOCKER-USER -i near -j REJECT")?;
    ensure!(fetch().is_err(), "the rule has no effect");
    let has_one_jump = |jump: &str| {
        let rules = shell("iptables -w -S FORWARD")?;
        let jumps = Vec::from_iter(rules.lines().filter(|rule| rule.contains("DOCKER-USER")));
        ensure!(jumps.len() == 1 && jumps[0].contains(jump), "{rules}");
        Ok(())
    };
    shell("iptables -w -P FORWARD DROP; iptables -w -F FORWARD")?;
    daemon.line("network create one")?;
    has_one_jump("added by shoal")?;
    ensure!(fetch().is_err(), "the rule has lost its effect");
    shell("iptables -w -I FORWARD -j DOCKER-USER")?;
    daemon.line("network create two")?;
    has_one_jump("FORWARD -j")?;
    shell("iptables -w -D FORWARD -j DOCKER-USER")?;
    daemon.line("network create three")?;

    // Rules that are meant to stop all traffic stay in effect.
    shell("iptables -w -F DOCKER-USER")?;
    for table in ["filter", "mangle"] {
        fetch()?;
        shell(&format!("iptables -w -t {table} -I FORWARD -j DROP"))?;
        daemon.line(&format!("network create {table}"))?;
        ensure!(fetch().is_err(), "the rule in {table} is overtaken");
        shell(&format!("iptables -w -t {table} -D FORWARD -j DROP"))?;
    }
    shell("iptables -w -I DOCKER-USER -i near -j REJECT")?;

    // Only an empty chain goes with the daemon.
    daemon.line("rm -f web client")?;
    daemon.stop()?;
    has_one_jump("added by shoal")?;
    shell("iptables -w -F; iptables -w -A FORWARD -p udp; iptables -w -A FORWARD -j DOCKER-USER")?;
    let daemon = start()?;
    until(10, "a start moves the jump to the top", || {
        has_one_jump("added by shoal")
    })?;
    daemon.stop()?;
    let rules = shell("iptables -w -S")?;
    ensure!(!rules.contains("DOCKER-USER"), "{rules}");
    Ok(())
}

#[test]
fn translations_of_the_administrator_come_first_and_those_of_docker_last() -> anyhow::Result<()> {
    let host = Host::new("own-nat")?;
    let shell = |script: &str| host.run(&["sh", "-ec", script])?.ok();
    shell(
        "ip address add 172.30.8.1/32 dev lo
        iptables -t nat -A OUTPUT -p tcp --dport 8080 -j DNAT --to 127.0.0.1:1
        iptables -t nat -A POSTROUTING -p tcp --dport 80 -j SNAT --to 172.30.8.1",
    )?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("run -d --name web -p 8080:80 -p 8081:80 IMAGE httpd -f -vv -h /etc")?;
    let fetch = |port| {
        shell(&format!(
            "timeout 2 busybox wget -qO- 127.0.0.1:{port}/hosts"
        ))
    };
    until(10, "the page is served", || fetch(8081).map(drop))?;
    ensure!(fetch(8080).is_err(), "the rule in OUTPUT has no effect");
    let log = daemon.docker(&["logs", "web"])?.err;
    ensure!(log.contains("172.30.8.1"), "{log}");

    daemon.stop()?;
    shell(
        "iptables -t nat -F OUTPUT; iptables -t nat -N DOCKER; iptables -t nat -A OUTPUT -j DOCKER
        iptables -t nat -A DOCKER -p tcp --dport 8080 -j DNAT --to 127.0.0.1:1",
    )?;
    let daemon = host.start("a", &[])?;
    until(10, "the page is served", || fetch(8080).map(drop))?;
    let warns = |expected: bool| {
        let warnings = daemon.line("info -f {{.Warnings}}")?;
        ensure!(
            warnings.contains("rules of a Docker") == expected,
            "{warnings}"
        );
        ensure!(
            daemon.log().contains("rules of a Docker"),
            "the log lacks the warning"
        );
        Ok(())
    };
    until(10, "the rules are named", || warns(true))?;
    shell("iptables -t nat -F; iptables -t nat -X")?;
    until(10, "the warning is gone", || warns(false))?;
    Ok(())
}

#[test]
fn marked_packets_enter_networks_before_the_ending_of_a_firewall() -> anyhow::Result<()> {
    let host = Host::new("marked")?;
    let shell = |script: &str| host.run(&["sh", "-ec", script])?.ok();
    for wrong in ["0", "3/1", "one"] {
        let flags = ["--validate", "--bridge-accept-fwmark", wrong];
        host.write("a.json", "{}")?;
        let said = host
            .run(&host.words(&host.dockerd()?, "a", &flags))?
            .refused()?;
        ensure!(said.contains("VALUE/MASK"), "{said}");
    }
    let endings = "for it in iptables-nft iptables-legacy; do
        $it -N LOGS; $it -A LOGS -m limit --limit 3/min; $it -N OUT; $it -A OUT -j DROP; $it -N EMPTY
        $it -A FORWARD -j LOGS; $it -A FORWARD -p tcp -j REJECT; $it -A FORWARD -j OUT; $it -A FORWARD -j EMPTY
        done
        nft 'table inet own { chain out { limit rate 1/second counter; reject with tcp reset; reject with icmp type host-prohibited; }
            chain forward { type filter hook forward priority 5; goto out; }; }'";
    shell(endings)?;
    let daemon = host.start("a", &["--bridge-accept-fwmark", "0x10/0xf0"])?;
    daemon.load_image()?;
    daemon.line("network create --subnet 172.30.6.0/24 far")?;
    daemon.line("run -d --network far --ip 172.30.6.9 IMAGE httpd -f -h /etc")?;
    let fetch = || daemon.script("--rm", "timeout 1 wget -qO- 172.30.6.9/hosts || exit");
    ensure!(fetch().is_err(), "networks are open to each other");
    shell("iptables -t mangle -A FORWARD -d 172.30.6.9 -j MARK --set-mark 0x11")?;
    until(10, "the marked packets arrive", || fetch().map(drop))?;
    let log = daemon.log();
    ensure!(log.matches("inet own forward").count() == 1, "{log}");

    // A rule that is added later decides first, too.
    shell("nft flush chain inet own forward; nft 'chain inet own forward { policy drop; }'")?;
    daemon.line("network create one")?;
    fetch()?;
    shell("nft add rule inet own forward ct state new drop")?;
    until(10, "the guard works", || {
        ensure!(fetch().is_err(), "the packets arrive");
        Ok(())
    })?;
    Ok(())
}

#[test]
fn a_guard_that_leaves_out_the_mesh_gets_a_warning() -> anyhow::Result<()> {
    let host = Host::new("aliases")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("swarm init --advertise-addr 127.0.0.1")?;
    daemon.line(
        "service create -d --no-resolve-image -p 8080:80 --stop-signal KILL IMAGE sleep 999",
    )?;

    let warning = "but not 247.0.0.0/8";
    host.run(&["iptables-legacy", "-w", "-N", "DOCKER-USER"])?;
    host.run(&["iptables-nft", "-w", "-N", "DOCKER-USER"])?;
    for (change, expected) in [
        ("nft -A DOCKER-USER -d 172.16.0.0/12", true),
        ("nft -D DOCKER-USER -d 172.16.0.0/12", false),
        ("legacy -A DOCKER-USER -d 172.16.0.0/12", true),
        ("legacy -A DOCKER-USER -d 247.0.0.0/8", false),
    ] {
        host.run(&["sh", "-c", &format!("iptables-{change} -w -j DROP")])?
            .ok()?;
        until(20, change, || {
            let shown = daemon.line("info -f {{.Warnings}}")?;
            ensure!(shown.contains(warning) == expected, "{shown}");
            Ok(())
        })?;
    }
    ensure!(
        daemon.log().matches(warning).count() == 2,
        "{}",
        daemon.log()
    );
    daemon.line("swarm leave --force")?;
    daemon.stop()
}
