//! Tests a cluster whose nodes run containers in user namespaces (`--userns-remap`).

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, ensure};
use shoal_tests::command::run_with_input;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::mounts::with_own_mounts;
use shoal_tests::wait::until;

use super::service::{PAGE, converged, fetch, node_address};

/// User whose subordinate ids the containers use, and the first of these ids.
const USER: &str = "nobody";
const FIRST: u32 = 300_000;
const HOSTS: [&str; 2] = ["m1", "w1"];

#[test]
fn tasks_run_in_user_namespaces() -> anyhow::Result<()> {
    let own_ranges = format!(
        "file=$(mktemp); echo {USER}:{FIRST}:65536 >$file
        mount --bind $file /etc/subuid; mount --bind $file /etc/subgid; rm $file"
    );
    with_own_mounts(&own_ranges, run_remapped_tasks)
}

fn run_remapped_tasks() -> anyhow::Result<()> {
    let remapped = format!("--userns-remap={USER}:nogroup");
    let lab = Lab::up_with("remap", 1, 1, &["--daemon-argument", &remapped])?;
    lab.load_image(&HOSTS)?;
    let context = format!("{}/context", lab.dir());
    let make = format!(
        "mkdir {context}; cd {context}; umask 077; echo key > private; \
        printf 'FROM {NAME}\\nRUN --mount=type=bind,target=/c cat /c/private' > Dockerfile"
    );
    lab.on("m1", &["sh", "-ec", &make])?.ok()?;
    lab.ok("m1", &format!("build -q {context}"))?;
    lab.ok("m1", "network create -d overlay app")?;
    for kind in ["secret", "config"] {
        let create = lab.docker_command("m1", &[kind, "create", "word", "-"]);
        run_with_input(create, format!("the {kind}").as_bytes())?.ok()?;
    }
    let flags = "--replicas 2 --replicas-max-per-node 1 --network app -p 8080:80 --mount \
                 type=volume,source=data,target=/data --secret \
                 source=word,target=word,uid=1000,gid=1000,mode=0400 --config \
                 source=word,target=/etc/word,mode=0440";
    lab.service("m1", "web", flags, &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "2/2 (max 1 per node)")?;
    let mut names = Vec::new();
    for host in HOSTS {
        let id = lab.ok(
            host,
            "ps -q --filter label=com.docker.swarm.service.name=web",
        )?;
        let inside = |user: &str, line: &str| {
            lab.docker(host, &["exec", "-u", user, &id, "sh", "-c", line])?
                .ok()
        };
        let map = inside("0", "cat /proc/self/uid_map")?;
        ensure!(
            map.split_whitespace().eq(["0", "300000", "65536"]),
            "{host}: {map}"
        );
        let pid = lab.ok(host, &format!("inspect --format {{{{.State.Pid}}}} {id}"))?;
        let owner = std::fs::metadata(format!("/proc/{pid}"))
            .context("the task's process")?
            .uid();
        ensure!(
            owner == FIRST,
            "{host}: root in the container has the id {owner} on the host"
        );
        // The service determines the owner of secrets and configs. Other users have no access.
        let look = "busybox stat -c '%u %g %a' /run/secrets/word /etc/word";
        let owners = inside("0", look)?;
        ensure!(
            owners.lines().eq(["1000 1000 400", "0 0 440"]),
            "{host}: {owners}"
        );
        let read = inside("web", "cat /run/secrets/word; cat /etc/word 2>&1; true")?;
        ensure!(
            read.starts_with("the secret") && read.contains("Permission denied"),
            "{host}: {read}"
        );
        ensure!(
            inside("0", "cat /etc/word")? == "the config",
            "{host}: the config"
        );
        // Files in a volume have the ids of the container's user namespace, which belong to no
        // other user on the host.
        inside(
            "0",
            "echo kept > /data/made && busybox chown 7:8 /data/made",
        )?;
        let place = lab.ok(host, "volume inspect --format {{.Mountpoint}} data")?;
        let made = std::fs::metadata(format!("{place}/made"))
            .with_context(|| format!("{place} on {host}"))?;
        ensure!(
            (made.uid(), made.gid()) == (FIRST + 7, FIRST + 8),
            "{host}: {}:{}",
            made.uid(),
            made.gid()
        );
        let name = inside("0", "hostname")?;
        until(10, "the page is available under the service's name", || {
            let page = inside("0", "timeout 2 wget -q -O - http://web/")?;
            ensure!(!page.is_empty(), "an empty page");
            Ok(())
        })?;
        names.push(name);
    }
    for host in HOSTS {
        let url = format!("http://{}:8080/", node_address(&lab, host)?);
        until(20, "both tasks answer through the routing mesh", || {
            let pages: Vec<String> = (0..20)
                .filter_map(|_| fetch(&lab, "m1", &url).ok())
                .collect();
            ensure!(
                names.iter().all(|name| pages.contains(name)),
                "{pages:?} of {names:?}"
            );
            Ok(())
        })?;
    }
    exec_stays_outside_a_nested_namespace(&lab)?;
    // A plain container uses the same user namespace ids. With `--userns host`, it uses the ids of
    // the host.
    let plain = lab
        .docker("m1", &["run", "--rm", NAME, "cat", "/proc/self/uid_map"])?
        .ok()?;
    ensure!(plain.contains("300000"), "{plain}");
    let host = lab
        .docker(
            "m1",
            &[
                "run",
                "--rm",
                "--userns",
                "host",
                NAME,
                "cat",
                "/proc/self/uid_map",
            ],
        )?
        .ok()?;
    ensure!(host.contains("4294967295"), "{host}");
    lab.ok("m1", "service rm web")?;
    lab.until_empty(&HOSTS)?;
    lab.down()
}

fn exec_stays_outside_a_nested_namespace(lab: &Lab) -> anyhow::Result<()> {
    lab.ok(
        "m1",
        &format!("run -d --name nested --cap-add SYS_ADMIN {NAME} busybox unshare -Ur sleep 999"),
    )?;
    until(10, "the program has only the id 0", || {
        let map = lab.ok("m1", "exec nested cat /proc/1/uid_map")?;
        ensure!(map.ends_with(" 1"), "{map}");
        Ok(())
    })?;
    let map = lab.ok("m1", "exec nested cat /proc/self/uid_map")?;
    ensure!(map.split_whitespace().eq(["0", "300000", "65536"]), "{map}");
    lab.ok("m1", "rm -f nested").map(drop)
}
