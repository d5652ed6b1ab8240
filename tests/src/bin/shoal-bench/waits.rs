//! Benchmark of streams, logs and small changes, each side with its own command line.

use shoal_tests::command::run;
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};

use crate::figures::{median, row, time};

/// In these scripts, `d` is the command line.
const PREPARE: &str = r#"
    d run -d --name idle --init $IMAGE sleep 9999
    d run -d --name long $IMAGE sh -c 'yes "GET /orders 200" | head -n 200000; sleep 1; echo last'
    d wait long
    d service create -q --no-resolve-image --name talk --replicas 20 --init $IMAGE sh -c 'seq 3; sleep 9999'
    d service create -q --no-resolve-image --name web --init --update-monitor 1ms \
        --health-cmd true --health-interval 5s $IMAGE httpd -f"#;

const ROWS: [(&str, &str); 11] = [
    ("200 MB out of exec", "d exec idle $ZEROS | wc -c"),
    (
        "200 MB into exec",
        "$ZEROS | d exec -i idle dd of=/dev/null bs=1M",
    ),
    (
        "200 MB out of run",
        "d run --rm --log-driver none $IMAGE $ZEROS | wc -c",
    ),
    (
        "the docker CLI copies itself into a container",
        "docker -H $SOCKET cp -qL $(command -v docker) idle:/",
    ),
    ("logs, 200,000 lines", "d logs long | wc -l"),
    (
        "logs --since, the last of them",
        "d logs --since $(d logs -t -n 1 long | cut -d' ' -f1) long",
    ),
    (
        "service logs -f, first line of 20 tasks",
        "read -r _ < <(exec $CLIENT -H $SOCKET service logs -f -n 10 talk 2>&1); kill $!",
    ),
    (
        "a service's label",
        "d service update -q --label-add a=$RANDOM talk",
    ),
    (
        "update of a task with a health check",
        "d service update -q --no-resolve-image --env-add A=$RANDOM web",
    ),
    (
        "100 new volumes over the API",
        r#"curl -fsS --unix-socket ${SOCKET#unix://} -H 'Content-Type: application/json' -d {} \
            'http://shoal/volumes/create?n=[1-100]'"#,
    ),
    ("system df", "d system df -v"),
];

pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-waits", 1, 0)?;
    let peer = Lab::up_with("peer-waits", 1, 0, &["--engine", "dockerd"])?;
    let timed = |lab: &Lab, client: &str, script: &str| {
        let script = format!(
            "set -e -o pipefail; CLIENT={client} SOCKET={} IMAGE={}
            ZEROS='dd if=/dev/zero bs=1M count=200 status=none'
            d() {{ $CLIENT -H $SOCKET \"$@\"; }}; {script}",
            lab.socket("m1"),
            image::NAME
        );
        time(&|args| run("bash", args), &["-c", &script])
    };
    let sides = [(&lab, binary()), (&peer, "docker".to_owned())];
    for (lab, client) in &sides {
        lab.load_image(&["m1"])?;
        timed(lab, client, PREPARE)?;
    }

    for (what, script) in ROWS {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..3 {
            for (times, (lab, client)) in times.iter_mut().zip(&sides) {
                times.push(timed(lab, client, script)?);
            }
        }
        let [ours, theirs] = times.map(median);
        row(what, ours, theirs);
    }
    lab.down()?;
    peer.down()
}
