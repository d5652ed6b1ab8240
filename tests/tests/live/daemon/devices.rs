//! Tests services with named resources and the options of `run`.

use anyhow::ensure;
use serde_json::json;
use shoal_tests::command::run;
use shoal_tests::image::NAME;
use shoal_tests::lab::binary;
use shoal_tests::wait::until;

use super::host::Host;

#[test]
fn tasks_get_their_own_cards_once_the_cluster_allows_devices() -> anyhow::Result<()> {
    let host = Host::new("task-devices")?;
    std::fs::create_dir(host.path("cdi"))?;
    let cards = ["a", "b"]
        .map(|name| json!({"name": name, "containerEdits": {"env": [format!("CARD={name}")]}}));
    let cdi = json!({"cdiVersion": "0.6.0", "kind": "nvidia.com/gpu", "devices": cards});
    host.write("cdi/cards.json", &cdi.to_string())?;
    let flags = [
        "--cdi-spec-dir",
        &host.path("cdi"),
        "--node-generic-resource=gpu=a",
        "--node-generic-resource=gpu=b",
    ];
    let daemon = host.start("a", &flags)?;
    daemon.load_image()?;
    daemon.line("swarm init --advertise-addr 127.0.0.1")?;
    let shoal = |line: &str| {
        let line = format!("-H {} {line}", daemon.socket);
        run(&binary(), &Vec::from_iter(line.split_whitespace()))
    };

    let create = format!(
        "service create -d --no-resolve-image --name train --stop-signal KILL \
         --generic-resource gpu=1 --gpus reserved --device /dev/zero:/dev/mine --shm-size 3m \
         --security-opt no-new-privileges --mount type=tmpfs,dst=/scratch,tmpfs-opt=uid=7 \
         --mount type=bind,src={},dst=/made,bind-create-src {NAME} sleep 600",
        host.path("made")
    );
    let refusal = shoal(&create)?.refused()?;
    ensure!(
        refusal.contains("--service-privileges devices"),
        "{refusal}"
    );
    shoal("swarm update --service-privileges devices")?.ok()?;
    shoal(&create)?.ok()?;
    shoal("service scale -d train=2")?.ok()?;

    let script = "test -c /dev/mine && grep -q 'shm.*size=3072k' /proc/mounts && \
        grep -q 'NoNewPrivs:.1' /proc/1/status && \
        echo $DOCKER_RESOURCE_GPU $(busybox strings /proc/1/environ | grep CARD) $(busybox stat -c %u /scratch)";
    until(60, "each task has its card", || {
        let mut seen = Vec::new();
        for id in daemon.line("ps -q")?.lines() {
            seen.push(daemon.ok(&["exec", id, "sh", "-c", script])?);
        }
        seen.sort();
        ensure!(seen == ["a CARD=a 7", "b CARD=b 7"], "{seen:?}");
        Ok(())
    })?;

    let refusal = daemon
        .docker(&[
            "service",
            "update",
            "-d",
            "--label-add=shoal.privileged=true",
            "train",
        ])?
        .refused()?;
    ensure!(refusal.contains("--service-privileges all"), "{refusal}");
    daemon.line("swarm leave --force")?;
    daemon.stop()
}
