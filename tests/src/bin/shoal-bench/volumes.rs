//! Benchmarks of moves: volumes beside rsync over ssh, and the stop of a busy database.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::command::{Process, command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::postgres::Postgres;
use shoal_tests::wait::{now, pause, until};

use crate::figures::seconds;
use crate::images::memory_mib;

/// Name of the volume, number of files, and bytes in each.
const SETS: [(&str, u32, u64); 3] = [
    ("one-file-of-2-GB", 1, 2_000_000_000),
    ("20000-files-of-4-kB", 20_000, 4000),
    ("200000-files-of-4-kB", 200_000, 4000),
];

/// Every pass reads the files that are younger than a minute. Most files of a real volume are older.
const AGE: Duration = Duration::from_secs(62);

/// Runs the unpacked sshd of `$1` with the keys in `$2` on the address `$3`. Its user and its folders exist
/// only in its own mount namespace. `$1` gets a new path, because it may lie below `/run`.
const SSHD: &str = r#"cd "$2"
printf 'root:*:0:0::/:/bin/sh\nsshd:*:999:999::/:/bin/false\n' >passwd
mount --bind passwd /etc/passwd
echo 'root:*:::::::' >shadow
mount --bind shadow /etc/shadow
mount --bind "$1/usr/lib/openssh" /usr/lib/openssh
mkdir openssh
mount --bind "$1" openssh
mount -t tmpfs none /run
mkdir -m 755 /run/sshd
exec "$2/openssh/usr/sbin/sshd" -D -e -f /dev/null -h "$2/key" -o "ListenAddress=$3" -o LogLevel=error \
  -o "AuthorizedKeysFile=$2/key.pub" -o AuthenticationMethods=publickey -o StrictModes=no"#;

/// Prints the time of a whole move, and that of one rsync with a flush. Both read from the page cache.
pub(crate) fn files() -> anyhow::Result<()> {
    let lab = Lab::up("bench-volumes", 1, 1)?;
    let scratch = format!("{}/rsync", lab.dir());
    let address = lab.address("m1")?;
    let (sshd, ssh) = start_sshd(&lab, &scratch, &address)?;
    for (name, count, bytes) in SETS {
        lab.ok("w1", &format!("volume create {name}"))?;
        fill(Path::new(&lab.volume_folder("w1", name)?), count, bytes)?;
    }
    pause(AGE);

    for (name, ..) in SETS {
        let source = lab.volume_folder("w1", name)?;
        let copy = format!("{scratch}/{name}/");
        let script = format!(
            "rsync -aHAXS --numeric-ids -e '{ssh}' --rsync-path 'f() {{ rsync \"$@\" && sync -f {copy}; }}; f' \
             {source} {address}:{copy}"
        );
        rustix::fs::sync();
        let begin = now();
        lab.on("w1", &["sh", "-c", &script])?.ok()?;
        let peer = seconds(begin.elapsed());

        rustix::fs::sync();
        let ours = move_volume(&lab, name)?;
        println!(
            "{:<44} {peer:>9.3} s   ratio {:.1}x",
            "  rsync over ssh, and sync",
            peer / ours
        );

        let moved = lab.volume_folder("m1", name)?;
        let differences = run(
            "rsync",
            &["-naHAXci", "--numeric-ids", "--delete", &copy, &moved],
        )?
        .ok()?;
        ensure!(differences.is_empty(), "the copies differ: {differences}");
    }

    drop(sshd);
    lab.down()
}

/// Prints how long the clients of a database wait during its move.
pub(crate) fn database() -> anyhow::Result<()> {
    let lab = Lab::up("bench-volumes", 1, 1)?;
    let postgres = Postgres::start(&lab, 67, "")?;
    let size = postgres.query("select pg_size_pretty(pg_database_size('postgres'))")?;
    postgres.query("checkpoint")?;

    let stop = postgres.under_load(|| {
        pause(AGE);
        move_volume(&lab, "rows").map(drop)
    })?;
    println!(
        "{:<44} {:>9.3} s",
        format!("  stop of PostgreSQL, {size}, under pgbench"),
        seconds(stop)
    );

    drop(postgres);
    lab.down()
}

/// Moves a volume from `w1` to `m1`. Prints the time and the daemons' added memory, and returns the seconds.
fn move_volume(lab: &Lab, name: &str) -> anyhow::Result<f64> {
    let reset_peak = |host| {
        fs::write(format!("/proc/{}/clear_refs", lab.daemon(host)?), "5")?;
        memory_mib(lab, host, "VmRSS")
    };
    let source_before = reset_peak("w1")?;
    let target_before = reset_peak("m1")?;

    let begin = now();
    lab.own_cli("m1", &format!("volume move {name} m1"))?.ok()?;
    let took = seconds(begin.elapsed());

    let source = memory_mib(lab, "w1", "VmHWM")? - source_before;
    let target = memory_mib(lab, "m1", "VmHWM")? - target_before;
    println!("move {name:<39} {took:>9.3} s   source {source:+.0} MiB, target {target:+.0} MiB");
    Ok(took)
}

pub(crate) fn fill(root: &Path, count: u32, bytes: u64) -> anyhow::Result<()> {
    let noise = File::open("/dev/urandom")?;
    for number in 0..count {
        let folder = root.join((number / 200).to_string());
        fs::create_dir_all(&folder)?;
        let mut file = File::create(folder.join(number.to_string()))?;
        std::io::copy(&mut (&noise).take(bytes), &mut file)?;
    }
    Ok(())
}

/// Starts sshd on `m1` with a new key. Also returns the command line of its clients.
fn start_sshd(lab: &Lab, folder: &str, address: &str) -> anyhow::Result<(Process, String)> {
    let unpacked =
        std::env::var("SHOAL_OPENSSH").context("SHOAL_OPENSSH names no folder: use tests/run")?;
    let key = format!("{folder}/key");
    fs::create_dir(folder)?;
    run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key])?.ok()?;

    let sshd = command(&binary(), &["lab", "run", "--name", &lab.name, "m1", "--"])
        .args([
            "unshare", "--mount", "sh", "-ec", SSHD, "-", &unpacked, folder, address,
        ])
        .spawn()
        .map(Process)?;
    let ssh = format!(
        "ssh -F none -i {key} -o IdentityAgent=none -o BatchMode=yes -o StrictHostKeyChecking=accept-new \
         -o UserKnownHostsFile={folder}/hosts"
    );
    let probe = format!("{ssh} {address} true");
    until(20, "sshd answers", || {
        lab.on("w1", &["sh", "-c", &probe])?.ok().map(drop)
    })?;
    Ok((sshd, ssh))
}
