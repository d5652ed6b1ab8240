//! `shoal swarm upgrade` takes a cluster of the old release to this one, while a client sends requests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use shoal_proto::level::LEVEL;
use shoal_tests::image;
use shoal_tests::machines::{Machines, RELEASED, TESTED};
use shoal_tests::wait::{pause, until};

use super::OLD_LEVEL;
use crate::machines::{containers, releases};
use crate::service::PAGE;

const LOGINS: &str = "--login m1=m1 --login m2=ada@m2 --login m3=m3 --login m4=m4";

/// Starts a locked cluster of the old release, whose nodes know no logins.
fn old_cluster() -> anyhow::Result<Machines> {
    let machines = Machines::up("upgrade-command", 4)?;
    let old = machines.release_around("old", "", RELEASED)?;
    machines.ok(&format!("machine add --release {old} m1 m2 m3 m4"))?;
    for host in &machines.names {
        machines.ok(&format!("node update --label-rm shoal.login {host}"))?;
    }
    machines.ok("swarm update --autolock")?;

    machines.load_image()?;
    let mut create = machines.shoal_command("service create --name web --mode global -p 8080:80");
    let created = create.args([image::NAME, "sh", "-c", PAGE]).output()?;
    ensure!(created.status.success(), "{created:?}");
    machines.ok(&format!(
        "service create --name files --stop-signal KILL --update-monitor 100ms \
         --mount type=bind,src=/var/tmp,dst=/data {} sleep 100000",
        image::NAME
    ))?;
    Ok(machines)
}

fn level(machines: &Machines) -> anyhow::Result<u32> {
    Ok(machines.ok("info -f {{.Swarm.Level}}")?.parse()?)
}

fn upgrade_twice(machines: &Machines) -> anyhow::Result<()> {
    let new = machines.release_around("new", "", TESTED)?;
    let upgrade = format!("swarm upgrade --monitor 2s {new}");
    let refusal = machines.shoal(&upgrade)?.refused()?;
    ensure!(refusal.contains("--login m4=USER@HOST"), "{refusal}");

    for step in [
        "uploading",
        "making a backup",
        "m4: restarting",
        "m4: watching",
        "m4: upgraded",
    ] {
        machines.kill_at(&format!("{upgrade} {LOGINS}"), "", step)?;
    }
    let refusal = machines.shoal("swarm upgrade --finish")?.refused()?;
    ensure!(refusal.contains("not complete"), "{refusal}");
    let added = machines.shoal(&format!("machine add --release {new} m4"))?;
    let warning = concat!("m4 runs Shoal ", env!("CARGO_PKG_VERSION"));
    ensure!(added.code == 0 && added.err.contains(warning), "{added:?}");
    machines.ok(&upgrade)?;
    assert_eq!(releases(machines)?, ["new"; 4]);
    assert_eq!(level(machines)?, OLD_LEVEL);
    machines
        .on("m1", "test -s /var/backups/shoal/before-upgrade.backup")?
        .ok()?;

    machines.ok("swarm upgrade --rollback")?;
    assert_eq!(releases(machines)?, ["old"; 4]);

    let upgraded = machines.shoal(&upgrade)?;
    let note = "will wait for a lost node that has their data: files;";
    ensure!(
        upgraded.code == 0 && upgraded.err.contains(note),
        "{upgraded:?}"
    );
    machines.ok("swarm upgrade --finish")?;
    machines
        .on("m1", "test ! -e /var/backups/shoal/before-upgrade.key")?
        .ok()?;
    until(60, "the level rises", || {
        ensure!(level(machines)? == LEVEL, "it is held");
        Ok(())
    })?;
    machines
        .shoal("swarm upgrade --rollback")?
        .refused()
        .map(drop)
}

#[test]
fn one_command_upgrades_the_old_release_and_takes_it_back() -> anyhow::Result<()> {
    let machines = old_cluster()?;
    let before = containers(&machines)?;
    let mut addresses = Vec::new();
    for host in &machines.names {
        addresses.push(format!("{}:8080", machines.lab.address(host)?).parse()?);
    }

    let is_over = AtomicBool::new(false);
    let ask_all = || {
        for address in addresses
            .iter()
            .cycle()
            .take_while(|_| !is_over.load(Ordering::Relaxed))
        {
            super::ask(*address)?;
            pause(Duration::from_millis(20));
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let client = scope.spawn(ask_all);
        let upgraded = scope.spawn(|| upgrade_twice(&machines)).join();
        is_over.store(true, Ordering::Relaxed);
        upgraded.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        super::finish(client)
    })?;

    assert_eq!(containers(&machines)?, before);
    machines.down()
}
