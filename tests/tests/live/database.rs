//! A real PostgreSQL follows a drain, with the cluster's default settings.

use anyhow::ensure;
use shoal_tests::lab::Lab;
use shoal_tests::postgres::Postgres;

#[test]
fn a_drain_under_pgbench_keeps_every_acknowledged_transaction() -> anyhow::Result<()> {
    let lab = Lab::up("database", 1, 1)?;
    let node = || {
        lab.ok(
            "m1",
            "service ps -f desired-state=running --format {{.Node}} db",
        )
    };
    // Without frequent checkpoints, the database's log would repair a wrong copy.
    let postgres = Postgres::start(&lab, 1, "--min-wal-size=2MB --max-wal-size=2MB")?;
    ensure!(node()? == "w1");
    let task = lab.ok("m1", "service ps -q -f desired-state=running db")?;
    let shown = lab.own_cli("m1", &format!("inspect {task}"))?.ok()?;
    ensure!(shown.contains(r#""VolumeAffinity": "follow""#), "{shown}");

    postgres.under_load(|| lab.own_cli("m1", "node drain w1")?.ok().map(drop))?;
    ensure!(node()? == "m1");

    drop(postgres);
    lab.down()
}
