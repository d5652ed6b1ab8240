//! Tests of the daemon beside the firewall of its host.

use anyhow::ensure;

use super::host::Host;
use super::{live, serve, until};

#[test]
fn a_host_that_forwards_for_containers_is_no_router_for_others() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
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
fn rules_in_docker_user_guard_published_ports() -> anyhow::Result<()> {
    if !live() {
        return Ok(());
    }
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

    // Only an empty chain goes with the daemon.
    daemon.line("rm -f web client")?;
    daemon.stop()?;
    has_one_jump("added by shoal")?;
    shell("iptables -w -F DOCKER-USER")?;
    start()?.stop()?;
    let rules = shell("iptables -w -S")?;
    ensure!(!rules.contains("DOCKER-USER"), "{rules}");
    Ok(())
}
