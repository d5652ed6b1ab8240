//! PostgreSQL as a service of a lab, and pgbench as a client that notes each acknowledged transaction.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use crate::command::{CommandOutput, run_with_input};
use crate::lab::Lab;
use crate::servers;
use crate::wait::until;

const IMAGE: &str = "127.0.0.1:9/postgres";

/// Begins the error for a copy of the database that is damaged.
pub const INCONSISTENT: &str = "the copy is inconsistent";

/// Has one row if the balances agree.
const SUMS: &str =
    "select sum(abalance) from pgbench_accounts union select sum(tbalance) from pgbench_tellers
    union select sum(bbalance) from pgbench_branches union select sum(delta) from pgbench_history";

/// pgbench's own transaction, except that the history names the client.
const TRANSACTION: &str = r"\set aid random(1, 100000 * :scale)
\set bid random(1, :scale)
\set tid random(1, 10 * :scale)
\set delta random(-5000, 5000)
begin;
update pgbench_accounts set abalance = abalance + :delta where aid = :aid;
select abalance from pgbench_accounts where aid = :aid;
update pgbench_tellers set tbalance = tbalance + :delta where tid = :tid;
update pgbench_branches set bbalance = bbalance + :delta where bid = :bid;
insert into pgbench_history values (:tid, :bid, :aid, :delta, now(), concat(:run, '/', :client_id));
end;
";

/// The service `db` with the volume `rows`. Its clients run on `m1`, and use its published port.
#[derive(Debug)]
pub struct Postgres<'a> {
    lab: &'a Lab,
    /// The clients' working folder.
    folder: tempfile::TempDir,
    scale: u32,
}

impl<'a> Postgres<'a> {
    /// Starts the server on a worker. Each unit of `scale` fills 15 MB. `options` are arguments of `postgres`.
    pub fn start(lab: &'a Lab, scale: u32, options: &str) -> anyhow::Result<Self> {
        let import = lab.docker_command("m1", &["import", "-", IMAGE]);
        run_with_input(import, &servers::postgres()?)?.ok()?;

        // Like the official image, the script makes a new database in an empty volume.
        let script = format!(
            "if [ ! -e $PGDATA ]; then
               initdb --no-sync --wal-segsize {} --username postgres --auth trust
               echo 'host all all all trust' >>$PGDATA/pg_hba.conf
             fi
             exec postgres -h 0.0.0.0 -k /data --wal-level=minimal --max-wal-senders=0 {options}",
            scale.next_power_of_two().min(16)
        );
        let create = "service create -d --name db --user web --stop-signal SIGINT -p 5432:5432 \
            -e PGDATA=/data/postgres --mount source=rows,target=/data";
        let args = Vec::from_iter(create.split(' ').chain([IMAGE, "sh", "-ec", &script]));
        lab.ok("m1", "node update --availability pause m1")?;
        lab.docker("m1", &args)?.ok()?;

        let folder = tempfile::tempdir_in(lab.dir())?;
        let client = format!(
            "run -d --name client --network host -v {}:/work -w /work \
             -e PGHOST={} -e PGUSER=postgres -e PGCONNECT_TIMEOUT=2 {IMAGE} sleep 100000",
            folder.path().display(),
            lab.address("m1")?
        );
        lab.ok("m1", &client)?;

        let postgres = Self { lab, folder, scale };
        until(120, "PostgreSQL answers", || {
            postgres.query("select").map(drop)
        })?;
        lab.ok("m1", "node update --availability active m1")?;
        lab.ok("m1", &format!("exec client pgbench -i -q -s {scale}"))?;
        Ok(postgres)
    }

    pub fn query(&self, sql: &str) -> anyhow::Result<String> {
        self.lab
            .docker("m1", &["exec", "client", "psql", "-Atc", sql])?
            .ok()
    }

    /// Runs `action` under pgbench, and returns the longest time without a commit.
    ///
    /// # Errors
    /// Fails if an acknowledged transaction is missing afterwards, or if the balances disagree.
    pub fn under_load(
        &self,
        action: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<Duration> {
        let folder = self.folder.path();
        fs::write(folder.join("transaction"), TRANSACTION)?;
        // pgbench does not connect again, and a signal would cut its log. So it runs for a second at a time.
        let script = format!(
            "mkdir logs; run=0
             until [ -e stop ]; do
               run=$((run + 1))
               pgbench -n -c 4 -T 1 -s {} -f transaction -D run=$run -l --log-prefix logs/$run || sleep 0.05
             done >output 2>&1
             touch stopped",
            self.scale
        );
        self.lab
            .docker("m1", &["exec", "-d", "client", "sh", "-c", &script])?
            .ok()?;

        self.await_commits()?;
        action()?;
        self.await_commits()?;
        fs::write(folder.join("stop"), "")?;
        until(60, "pgbench ends", || {
            Ok(folder.join("stopped").metadata().map(drop)?)
        })?;

        let commits = self.acknowledged()?;
        self.check(&commits)?;
        let mut times = Vec::from_iter(commits.into_values().flatten());
        times.sort();
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().context("pgbench has logged no transactions")
    }

    /// Recovers the database in a volume of a host, and fails unless its balances agree. The volume is removed.
    pub fn check_copy(&self, host: &str, volume: &str) -> anyhow::Result<()> {
        let line = format!(
            "run --rm -i --network none --user web -v {volume}:/data {IMAGE} postgres --single -D /data/postgres postgres"
        );
        let sql = format!(
            "select concat('sums=', count(*), ' accounts=', (select count(*) from pgbench_accounts)) from ({}) as sums\n",
            SUMS.replace('\n', " ")
        );
        let command = self
            .lab
            .docker_command(host, &Vec::from_iter(line.split(' ')));
        let CommandOutput { out, err, .. } = run_with_input(command, sql.as_bytes())?;
        self.lab.ok(host, &format!("volume rm {volume}"))?;
        let expected = format!("\"sums=1 accounts={}\"", self.scale * 100_000);
        ensure!(out.contains(&expected), "{INCONSISTENT}: {out}{err}");
        Ok(())
    }

    fn await_commits(&self) -> anyhow::Result<Duration> {
        let mut first = None;
        until(120, "pgbench commits transactions", || {
            let rows: u64 = self
                .query("select count(*) from pgbench_history")?
                .parse()?;
            let output = self.folder.path().join("output");
            ensure!(
                rows >= *first.get_or_insert(rows) + 200,
                "{}",
                fs::read_to_string(output)?
            );
            Ok(())
        })
    }

    /// Returns the times of the commits of each client.
    fn acknowledged(&self) -> anyhow::Result<BTreeMap<String, Vec<Duration>>> {
        let mut commits = BTreeMap::<_, Vec<_>>::new();
        for log in fs::read_dir(self.folder.path().join("logs"))? {
            let path = log?.path();
            let run = path.file_stem().context("no name")?.display();
            for line in fs::read_to_string(&path)?.lines() {
                let numbers: Result<Vec<u64>, _> = line.split(' ').map(str::parse).collect();
                let Ok(&[client, _, _, _, seconds, micros]) = numbers.as_deref() else {
                    bail!("pgbench has logged {line:?}");
                };
                let time = Duration::from_secs(seconds) + Duration::from_micros(micros);
                commits
                    .entry(format!("{run}/{client}"))
                    .or_default()
                    .push(time);
            }
        }
        Ok(commits)
    }

    fn check(&self, commits: &BTreeMap<String, Vec<Duration>>) -> anyhow::Result<()> {
        let counts = self.query("select trim(filler), count(*) from pgbench_history group by 1")?;
        let counts = BTreeMap::from_iter(counts.lines().filter_map(|line| line.split_once('|')));
        for (client, times) in commits {
            let stored: usize = counts.get(client.as_str()).unwrap_or(&"0").parse()?;
            // The answer to a client's last commit may be lost.
            ensure!(
                matches!(stored.checked_sub(times.len()), Some(0 | 1)),
                "client {client} has {} acknowledged transactions, and the database has {stored}",
                times.len()
            );
        }

        let sums = self.query(SUMS)?;
        ensure!(sums.lines().count() == 1, "the sums differ: {sums}");
        Ok(())
    }
}
