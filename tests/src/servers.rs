//! Root file systems with Debian's PostgreSQL, Redis and nginx, as tar archives. Each has busybox and only the
//! files that its server needs.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};

use crate::command::run;
use crate::image::{busybox, entry};

/// Returns an archive with `redis-server`.
pub fn redis() -> anyhow::Result<Vec<u8>> {
    let mut root = Root::default();
    // Debian's `redis-server` is a link to this program of the package redis-tools, which starts no server.
    root.add_program("/usr/bin/redis-check-rdb", "usr/bin/redis-server")?;
    root.finish()
}

/// Returns the path of `restic` or `rclone`.
pub fn backup_tool(name: &str) -> anyhow::Result<String> {
    let folder =
        std::env::var("SHOAL_RESTIC").context("SHOAL_RESTIC names no folder: use tests/run")?;
    Ok(format!("{folder}/{name}"))
}

/// Returns an archive with `restic`.
pub fn restic() -> anyhow::Result<Vec<u8>> {
    let mut root = Root::default();
    root.add_program(&backup_tool("restic")?, "usr/bin/restic")?;
    // This build needs the loader, although it has no libraries.
    root.add_program("/bin/true", "usr/bin/true")?;
    root.finish()
}

/// Returns an archive with this machine's `node`.
pub fn node() -> anyhow::Result<Vec<u8>> {
    let mut root = Root::default();
    root.add_program(
        &run("node", &["-p", "process.execPath"])?.ok()?,
        "usr/bin/node",
    )?;
    // Debian's build loads a part of its own library from these files.
    let shared = "find /usr/share/nodejs/acorn* /usr/share/nodejs/cjs-module-lexer \
                  /usr/share/nodejs/minimatch /usr/share/nodejs/undici -type f 2>/dev/null || true";
    for path in run("sh", &["-c", shared])?.ok()?.lines() {
        root.add_file(path, &path[1..])?;
    }
    root.finish()
}

pub fn nginx_program() -> anyhow::Result<String> {
    Ok(format!("{}/usr/sbin/nginx", unpacked()?))
}

/// Returns an archive with `nginx`, but without a configuration.
pub fn nginx() -> anyhow::Result<Vec<u8>> {
    let mut root = Root::default();
    root.add_program(&nginx_program()?, "usr/sbin/nginx")?;
    entry(&mut root.tar, "var/lib/nginx/", b'5', 0o755, "", &[])?;
    root.finish()
}

/// Returns an archive with `postgres`, `initdb`, `psql` and `pgbench`. Every user can write to its folder `/data`.
pub fn postgres() -> anyhow::Result<Vec<u8>> {
    let unpacked = unpacked()?;
    let version = run("ls", &[&format!("{unpacked}/usr/lib/postgresql")])?.ok()?;
    let mut root = Root::default();
    for name in ["postgres", "initdb", "psql", "pgbench"] {
        let path = format!("usr/lib/postgresql/{version}/bin/{name}");
        root.add_program(&format!("{unpacked}/{path}"), &path)?;
        entry(
            &mut root.tar,
            &format!("usr/bin/{name}"),
            b'2',
            0o777,
            &format!("/{path}"),
            &[],
        )?;
    }
    for name in ["plpgsql", "dict_snowball"] {
        let path = format!("usr/lib/postgresql/{version}/lib/{name}.so");
        root.add_program(&format!("{unpacked}/{path}"), &path)?;
    }

    let files = run("find", &[&unpacked, "-type", "f", "-printf", "%P\n"])?.ok()?;
    for path in files.lines().filter(|path| is_read_by_initdb(path)) {
        root.add_file(&format!("{unpacked}/{path}"), path)?;
    }
    entry(&mut root.tar, "data/", b'5', 0o777, "", &[])?;
    root.finish()
}

fn is_read_by_initdb(path: &str) -> bool {
    let is_optional = path.contains("/extension/") && !path.contains("/plpgsql");
    path.starts_with("usr/share/postgresql/") && !path.contains("/man/") && !is_optional
}

fn unpacked() -> anyhow::Result<String> {
    std::env::var("SHOAL_SERVERS").context("SHOAL_SERVERS names no folder: use tests/run")
}

#[derive(Default)]
struct Root {
    tar: Vec<u8>,
    /// Paths of the libraries that the archive has.
    libraries: BTreeSet<String>,
}

impl Root {
    fn add_file(&mut self, source: &str, path: &str) -> anyhow::Result<()> {
        let content = std::fs::read(source).with_context(|| format!("cannot read {source}"))?;
        entry(&mut self.tar, path, b'0', 0o755, "", &content)
    }

    /// Adds a program with its libraries from this machine.
    fn add_program(&mut self, source: &str, path: &str) -> anyhow::Result<()> {
        self.add_file(source, path)?;
        let libraries = run("ldd", &[source])?.ok()?;
        ensure!(!libraries.contains("not found"), "{source}: {libraries}");
        for word in libraries.split_whitespace() {
            if let Some(path) = word.strip_prefix('/')
                && self.libraries.insert(path.to_owned())
            {
                self.add_file(word, path)?;
            }
        }
        Ok(())
    }

    fn finish(mut self) -> anyhow::Result<Vec<u8>> {
        self.tar.extend(busybox()?);
        Ok(self.tar)
    }
}
