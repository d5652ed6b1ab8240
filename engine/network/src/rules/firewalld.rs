//! Puts the links of networks into the zone `docker` of firewalld, as dockerd does. Packets from and to
//! the links of this zone pass firewalld.
//!
//! ## Design notes
//! - The program `firewall-cmd` is started, so that the daemon needs no client for D-Bus. It takes a
//!   few hundred milliseconds, so it runs only if there is something to change.
//! - When firewalld reloads or restarts, it forgets the links and creates its nftables table again. The
//!   kernel gives each table another number, so comparing this number tells when to look again.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Output, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shoal_engine_sys::{namespace, process};

const ZONE: &str = "docker";
/// Policy that lets forwarded packets from all zones pass to the zone `docker`. Shoal's own rules decide
/// about these packets.
const POLICY: &str = "docker-forwarding";
/// Time limit for one call of `firewall-cmd`.
const TIME_LIMIT: Timespec = Timespec {
    tv_sec: 20,
    tv_nsec: 0,
};
/// Number of calls that do not try again after an error.
const PAUSE: u32 = 15;

#[derive(Debug, Clone, thiserror::Error)]
pub enum FirewalldError {
    #[error(
        "cannot find the program firewall-cmd, which changes the zones of firewalld: install it"
    )]
    Missing,
    #[error("cannot run {program}: {reason}")]
    NotStarted { program: String, reason: String },
    #[error("cannot write a temporary file with the {kind} for firewalld: {reason}")]
    NotWritten { kind: &'static str, reason: String },
    #[error("firewall-cmd {arguments} failed: {output}")]
    Refused { arguments: String, output: String },
}

type Result<T> = std::result::Result<T, FirewalldError>;

/// The links that the zone has, as far as this daemon knows.
#[derive(Debug, Default)]
pub(crate) struct Firewalld {
    /// Path of `firewall-cmd`; `None` searches the daemon's `PATH`.
    program: Option<PathBuf>,
    applied: Option<Applied>,
    refusal: Option<Refusal>,
}

#[derive(Debug)]
struct Applied {
    /// Number of firewalld's table when the links were put into the zone.
    table: u64,
    links: BTreeSet<String>,
}

#[derive(Debug)]
struct Refusal {
    table: u64,
    error: FirewalldError,
    /// Number of calls until the next attempt.
    pause: u32,
}

impl Firewalld {
    /// Puts `links` into the zone, and takes links out of it that this daemon no longer has. Returns the
    /// number of changed links, or `None` if firewalld does not run.
    ///
    /// `read_table` returns the number of firewalld's table, or `None` if there is no such table.
    pub(crate) fn sync<E: From<FirewalldError>>(
        &mut self,
        links: &BTreeSet<String>,
        mut read_table: impl FnMut() -> std::result::Result<Option<u64>, E>,
    ) -> std::result::Result<Option<usize>, E> {
        let Some(table) = read_table()? else {
            self.applied = None;
            self.refusal = None;
            return Ok(None);
        };

        if let Some(refusal) = &mut self.refusal
            && refusal.table == table
            && refusal.pause > 0
        {
            refusal.pause -= 1;
            return Err(refusal.error.clone().into());
        }

        match self.update(table, links) {
            Ok(changed) => {
                self.refusal = None;
                // Creating the zone reloads firewalld.
                let table = read_table()?.unwrap_or(table);
                let links = links.clone();
                self.applied = Some(Applied { table, links });
                Ok(Some(changed))
            }
            Err(error) => {
                self.applied = None;
                self.refusal = Some(Refusal {
                    table,
                    error: error.clone(),
                    pause: PAUSE,
                });
                Err(error.into())
            }
        }
    }

    fn update(&mut self, table: u64, links: &BTreeSet<String>) -> Result<usize> {
        let known = self.applied.take();
        let have = match known {
            Some(applied) if applied.table == table => applied.links,
            known => {
                if links.is_empty() {
                    return Ok(0);
                }

                self.ensure_zone()?;
                let listed = self.run(&["--zone", ZONE, "--list-interfaces"])?;
                let ours = |link: &&str| {
                    let before = known.as_ref().map(|applied| &applied.links);
                    links.contains(*link) || before.is_some_and(|before| before.contains(*link))
                };

                listed
                    .split_whitespace()
                    .filter(ours)
                    .map(str::to_owned)
                    .collect()
            }
        };

        let missing: Vec<_> = links.difference(&have).collect();
        let former: Vec<_> = have.difference(links).collect();
        // `--change-interface` also works if another zone has the link.
        self.change("--change-interface", &missing)?;
        // firewalld refuses to remove a link that it has already forgotten.
        let _ = self.change("--remove-interface", &former);
        Ok(missing.len() + former.len())
    }

    /// Changes the zone until firewalld restarts. The next daemon may have other links, so they are not
    /// part of the permanent configuration.
    fn change(&self, option: &str, links: &[&String]) -> Result<()> {
        if links.is_empty() {
            return Ok(());
        }

        let options = links.iter().map(|link| format!("{option}={link}"));
        let mut arguments = vec![format!("--zone={ZONE}")];
        arguments.extend(options);
        self.run(&arguments).map(drop)
    }

    /// Creates the zone and the policy unless the running firewalld has them.
    fn ensure_zone(&self) -> Result<()> {
        let lacks_zone = !has(&self.run(&["--get-zones"])?, ZONE);
        if lacks_zone && !has(&self.run(&["--permanent", "--get-zones"])?, ZONE) {
            self.create("zone", ZONE, "")?;
        }

        // firewalld has policies since version 0.9.
        let policies = self.run(&["--get-policies"]);
        let lacks_policy = policies.is_ok_and(|listed| !has(&listed, POLICY));
        if lacks_policy && !has(&self.run(&["--permanent", "--get-policies"])?, POLICY) {
            let zones = format!(r#"<ingress-zone name="ANY"/><egress-zone name="{ZONE}"/>"#);
            self.create("policy", POLICY, &zones)?;
        }

        if lacks_zone || lacks_policy {
            self.run(&["--reload"])?;
        }

        Ok(())
    }

    /// Adds a zone or a policy that accepts all packets to the permanent configuration. One call does it, so
    /// that a failure leaves nothing half made.
    fn create(&self, kind: &'static str, name: &str, content: &str) -> Result<()> {
        let failed = |error: io::Error| FirewalldError::NotWritten {
            kind,
            reason: error.to_string(),
        };
        let folder = tempfile::tempdir().map_err(failed)?;
        // The name of the file is that of the new object.
        let path = folder.path().join(format!("{name}.xml"));
        let text = format!(r#"<{kind} target="ACCEPT">{content}</{kind}>"#);
        std::fs::write(&path, text).map_err(failed)?;
        let option = format!("--new-{kind}-from-file={}", path.display());
        self.run(&["--permanent", &option]).map(drop)
    }

    /// Runs `firewall-cmd` and returns its output.
    fn run<T: AsRef<str>>(&self, arguments: &[T]) -> Result<String> {
        let program = match &self.program {
            Some(program) => program.clone(),
            None => process::find_program("firewall-cmd").ok_or(FirewalldError::Missing)?,
        };

        let arguments: Vec<&str> = arguments.iter().map(AsRef::as_ref).collect();
        let output = process::command_of_others(&program)
            .args(&arguments)
            .envs(std::env::vars_os())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .and_then(output_within_limit)
            .map_err(|error| FirewalldError::NotStarted {
                program: program.display().to_string(),
                reason: error.to_string(),
            })?;

        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }

        Err(FirewalldError::Refused {
            arguments: arguments.join(" "),
            output: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        })
    }
}

fn has(listed: &str, name: &str) -> bool {
    listed.split_whitespace().any(|known| known == name)
}

/// Waits for the end of a program and returns its output, which fits into a pipe. Kills the program after
/// [`TIME_LIMIT`]: firewalld may hang, and changes of networks wait for this call.
fn output_within_limit(mut child: Child) -> io::Result<Output> {
    let process = namespace::open_process(child.id())?;
    let mut ended = [PollFd::new(&process, PollFlags::IN)];
    let count = rustix::io::retry_on_intr(|| poll(&mut ended, Some(&TIME_LIMIT)))?;
    if count == 0 {
        child.kill()?;
        child.wait()?;
        let seconds = TIME_LIMIT.tv_sec;
        let text = format!("no result after {seconds} seconds, so firewalld may hang");
        return Err(io::Error::new(io::ErrorKind::TimedOut, text));
    }

    child.wait_with_output()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;

    /// A program that behaves like `firewall-cmd`. It keeps the zones, the policies and the links of the
    /// zone `docker` in files, and writes its arguments to the file `calls`.
    const FAKE: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
echo "$*" >> calls
[ -e broken ] && { echo "FirewallD is not running" >&2; exit 252; }
[ "$*" = "$(cat refused 2>/dev/null)" ] && exit 1
kept=.running
for argument; do
    value=${argument#*=}
    case $argument in
        --permanent) kept=;;
        --reload) cp zones zones.running; cp policies policies.running;;
        --get-zones) cat "zones$kept" 2>/dev/null;;
        --get-policies) cat "policies$kept" 2>/dev/null;;
        --new-zone-from-file=*) basename "$value" .xml >> zones; cat "$value" >> made;;
        --new-policy-from-file=*) basename "$value" .xml >> policies; cat "$value" >> made;;
        --list-interfaces) cat links;;
        --change-interface=*) echo "$value" >> links;;
        --remove-interface=*) grep -vx "$value" links > rest; mv rest links;;
    esac
done
exit 0
"#;

    fn install(folder: &Path) -> Firewalld {
        let program = folder.join("firewall-cmd");
        for (name, text) in [
            ("zones", "public\n"),
            ("policies", ""),
            ("links", "br-else\n"),
        ] {
            std::fs::write(folder.join(name), text).unwrap();
        }

        std::fs::write(&program, FAKE).unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        Firewalld {
            program: Some(program),
            ..Firewalld::default()
        }
    }

    fn links(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn table(number: u64) -> impl FnMut() -> Result<Option<u64>> {
        move || Ok(Some(number))
    }

    /// Returns the arguments of all calls since the last time, one call a line.
    fn calls(folder: &Path) -> String {
        let path = folder.join("calls");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let _ = std::fs::remove_file(path);
        text
    }

    #[test]
    fn links_are_in_the_zone_as_long_as_they_exist() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let mut firewalld = install(path);
        let zone = || std::fs::read_to_string(path.join("links")).unwrap();

        let changed = firewalld.sync(&links(&["br-1", "br-2"]), table(1));
        assert_eq!(changed.unwrap(), Some(2));
        assert_eq!(zone(), "br-else\nbr-1\nbr-2\n");
        assert!(calls(path).contains("--reload"));
        assert_eq!(
            std::fs::read_to_string(path.join("made")).unwrap(),
            concat!(
                r#"<zone target="ACCEPT"></zone>"#,
                r#"<policy target="ACCEPT"><ingress-zone name="ANY"/><egress-zone name="docker"/></policy>"#
            )
        );

        // Nothing changes, so no program starts.
        let changed = firewalld.sync(&links(&["br-1", "br-2"]), table(1));
        assert_eq!(changed.unwrap(), Some(0));
        assert_eq!(calls(path), "");

        firewalld.sync(&links(&["br-2", "br-3"]), table(1)).unwrap();
        assert_eq!(zone(), "br-else\nbr-2\nbr-3\n");

        // After a restart of firewalld, its table has another number, and the zone is empty.
        std::fs::write(path.join("links"), "").unwrap();
        calls(path);
        let changed = firewalld.sync(&links(&["br-3"]), table(2));
        assert_eq!(changed.unwrap(), Some(1));
        assert_eq!(zone(), "br-3\n");
        assert!(!calls(path).contains("--reload"), "the zone exists already");
    }

    #[test]
    fn the_next_attempt_completes_a_zone_after_a_failure() {
        for refused in ["--permanent --get-policies", "--reload"] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path();
            let mut firewalld = install(path);
            std::fs::write(path.join("refused"), refused).unwrap();
            firewalld.sync(&links(&["br-1"]), table(1)).unwrap_err();
            std::fs::remove_file(path.join("refused")).unwrap();
            firewalld.sync(&links(&["br-1"]), table(2)).unwrap();
            let read = |name| std::fs::read_to_string(path.join(name)).unwrap();
            assert_eq!(read("zones.running"), "public\ndocker\n");
            assert_eq!(read("policies.running"), "docker-forwarding\n");
        }
    }

    #[test]
    fn a_host_without_firewalld_starts_no_program() {
        let folder = tempfile::tempdir().unwrap();
        let mut firewalld = install(folder.path());
        let none = || Ok::<_, FirewalldError>(None);
        assert_eq!(firewalld.sync(&links(&["br-1"]), none).unwrap(), None);
        assert_eq!(calls(folder.path()), "");
    }

    #[test]
    fn an_error_names_the_call_and_is_not_repeated_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let broken = folder.path().join("broken");
        let mut firewalld = install(folder.path());
        std::fs::write(&broken, "").unwrap();
        let mut attempt = || firewalld.sync(&links(&["br-1"]), table(1));
        let error = attempt().unwrap_err().to_string();
        assert_eq!(
            error,
            "firewall-cmd --get-zones failed: FirewallD is not running"
        );

        std::fs::remove_file(broken).unwrap();
        for _ in 0..PAUSE {
            assert_eq!(attempt().unwrap_err().to_string(), error);
        }

        assert_eq!(attempt().unwrap(), Some(1));
        // The pause does not count once firewalld has restarted.
        assert_eq!(
            firewalld.sync(&links(&["br-1"]), table(2)).unwrap(),
            Some(0)
        );
    }
}
