//! Tests containers whose programs change their own surroundings.

use anyhow::ensure;

use super::host::Host;
use super::until;

#[test]
fn exec_works_after_a_program_has_replaced_the_null_device() -> anyhow::Result<()> {
    let host = Host::new("null")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("run -d --name app IMAGE sleep 999")?;
    for damage in ["rm /dev/null", "echo text > /dev/null"] {
        daemon.ok(&["exec", "app", "sh", "-c", damage])?;
        let input = daemon.line("exec app cat")?;
        ensure!(input.is_empty(), "{damage}: {input}");
    }
    daemon.line("rm -f app")?;
    daemon.stop()
}

#[test]
fn a_terminal_outlasts_the_redirection_of_all_streams() -> anyhow::Result<()> {
    let host = Host::new("hangup")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    let script = "exec </dev/null >/dev/null 2>&1; sleep 0.5; echo back >/dev/tty";
    ensure!(daemon.script("--rm -t", script)? == "back");
    daemon.line("run -d --name app IMAGE sleep 999")?;
    ensure!(daemon.ok(&["exec", "-t", "app", "sh", "-c", script])? == "back");
    daemon.line("rm -f app")?;
    daemon.stop()
}

#[test]
fn exec_stays_outside_a_user_namespace_that_the_program_has_made() -> anyhow::Result<()> {
    let host = Host::new("nested")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("run -d --name app --cap-add SYS_ADMIN IMAGE busybox unshare -Ur sleep 999")?;
    until(10, "the program has only the id 0", || {
        let map = daemon.line("exec app cat /proc/1/uid_map")?;
        ensure!(map.ends_with(" 1"), "{map}");
        Ok(())
    })?;
    let id = daemon.line("exec -u 1000 app id -u")?;
    ensure!(id == "1000", "{id}");
    daemon.line("rm -f app")?;
    daemon.stop()
}

#[test]
fn exec_works_if_the_lists_of_users_are_not_files() -> anyhow::Result<()> {
    let host = Host::new("nolists")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("run -d --name app -v /dev/null:/etc/passwd IMAGE sleep 999")?;
    daemon.line("exec app rm -f /etc/group")?;
    daemon.line("exec app mkdir /etc/group")?;
    let id = daemon.line("exec -u 7:8 app id -g")?;
    ensure!(id == "8", "{id}");
    ensure!(daemon.line("exec -u 7:staff app true").is_err());
    daemon.line("rm -f app")?;
    daemon.stop()
}

#[test]
fn exec_gives_no_further_ids_to_a_program_that_controls_the_mounts() -> anyhow::Result<()> {
    let host = Host::new("ownmounts")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    for user in ["root", "web"] {
        let flags = format!("--name {user} -u {user} --security-opt seccomp=unconfined");
        daemon.line(&format!(
            "run -d {flags} IMAGE busybox unshare -Urm sleep 999"
        ))?;
        until(10, "the program has only one id", || {
            let map = daemon.line(&format!("exec {user} cat /proc/1/uid_map"))?;
            ensure!(map.ends_with(" 1"), "{map}");
            Ok(())
        })?;
    }
    daemon.line("exec web true")?;
    for other in ["0", "web:0", "7:1000"] {
        daemon.line(&format!("exec -u {other} root true"))?;
        let refused = daemon.line(&format!("exec -u {other} web true"));
        ensure!(
            format!("{refused:?}").contains("controls all files"),
            "{refused:?}"
        );
    }
    daemon.line("rm -f root web")?;
    daemon.stop()
}

#[test]
fn a_redirection_of_dns_in_a_container_outlasts_the_daemon() -> anyhow::Result<()> {
    let host = Host::new("owndns")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;
    daemon.line("network create lan")?;
    daemon.line("run -d --name vpn --network lan IMAGE sleep 999")?;
    let pid = daemon.line("inspect -f {{.State.Pid}} vpn")?;
    let nft = |rules| host.run(&["nsenter", "-n", "-t", &pid, "nft", rules])?.ok();
    nft(
        "table ip own { chain out { type nat hook output priority -100; udp dport 53 redirect to 9; }; }",
    )?;
    daemon.stop()?;

    let daemon = host.start("a", &[])?;
    // A change of networks makes sure that the new daemon has written its rules.
    daemon.line("network connect bridge vpn")?;
    let look_up = || daemon.line("exec vpn timeout 2 ping -c 1 vpn.lan");
    ensure!(
        look_up().is_err(),
        "the query has passed the container's rule"
    );
    nft("delete table ip own")?;
    until(10, "the name resolves", || look_up().map(drop))?;
    daemon.line("rm -f vpn")?;
    daemon.stop()
}
