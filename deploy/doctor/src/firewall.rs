//! The firewalls that filter a machine's input, and the lasting way to open a port in each.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::shell::quote;

/// The files from which the rules are loaded at a boot, on Debian and on Red Hat's systems.
const NFTABLES_FILES: [&str; 2] = ["/etc/nftables.conf", "/etc/sysconfig/nftables.conf"];
const IPTABLES_FILES: [[&str; 2]; 2] = [
    ["/etc/iptables/rules.v4", "/etc/iptables/rules.v6"],
    ["/etc/sysconfig/iptables", "/etc/sysconfig/ip6tables"],
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Firewall {
    Ufw,
    Firewalld,
    Nftables {
        /// Family, table and name of a chain that refuses packets.
        chain: [String; 3],
        /// `None` unless a file for the boot declares the table. A rule for a missing table would make the whole file fail.
        file: Option<String>,
    },
    Iptables {
        /// The files with the saved rules for IPv4 and IPv6, as far as they exist.
        files: [Option<String>; 2],
    },
}

impl Firewall {
    /// `ruleset` is the output of `nft --terse list ruleset`, and `read` returns the text of a file.
    pub fn detect(ruleset: &str, read: impl Fn(&str) -> Option<String>) -> Vec<Self> {
        let has_line = |file: &str, start: &str| {
            read(file).is_some_and(|text| text.lines().any(|line| line.trim().starts_with(start)))
        };
        let saved = |version: usize| {
            let mut files = IPTABLES_FILES.iter().map(|files| files[version]);
            files
                .find(|file| has_line(file, "*filter"))
                .map(str::to_owned)
        };
        let has_ufw = has_line("/etc/ufw/ufw.conf", "ENABLED=yes");
        let has_firewalld =
            ruleset.contains("table inet firewalld") || read("/run/firewalld.pid").is_some();
        let iptables = Self::Iptables {
            files: [saved(0), saved(1)],
        };

        let mut all = Vec::from_iter(has_ufw.then_some(Self::Ufw));
        all.extend(has_firewalld.then_some(Self::Firewalld));
        for chain in refusing_chains(ruleset) {
            let [family, table, name] = &chain;
            if table == "filter" && name == "INPUT" && family != "inet" {
                all.extend((!has_ufw && !all.contains(&iptables)).then(|| iptables.clone()));
            } else if table != "firewalld" && !table.starts_with("shoal") {
                let declaration = format!("table {family} {table} ");
                let file = NFTABLES_FILES
                    .into_iter()
                    .find(|file| has_line(file, &declaration));
                let file = file.map(str::to_owned);
                all.push(Self::Nftables { chain, file });
            }
        }
        // nft does not list the rules of iptables-legacy, and may be missing.
        if all.is_empty() {
            all.push(iptables);
        }
        all
    }

    /// Returns the command, and whether it lasts; `None` if the firewall does not see the sender's packets.
    fn allow(&self, sender: IpAddr, protocol: &str, port: u16) -> Option<(String, bool)> {
        let (ip, iptables, number) = match sender {
            IpAddr::V4(_) => ("ip", "iptables", 4),
            IpAddr::V6(_) => ("ip6", "ip6tables", 6),
        };
        let saving = |command: String, save: Option<String>| match save {
            Some(save) => (format!("{command} && {save}"), true),
            None => (command, false),
        };
        Some(match self {
            Self::Ufw => (
                format!("ufw prepend allow from {sender} to any port {port} proto {protocol}"),
                true,
            ),
            Self::Firewalld => {
                let rule = format!(
                    "rule family=ipv{number} source address={sender} port port={port} protocol={protocol} accept"
                );
                let add = format!("firewall-cmd --add-rich-rule='{rule}'");
                (format!("{add} && {add} --permanent"), true)
            }
            Self::Nftables { chain, .. } if chain[0] != "inet" && chain[0] != ip => return None,
            Self::Nftables { chain, file } => {
                let rule = quote(&format!(
                    "insert rule {} {ip} saddr {sender} {protocol} dport {port} accept",
                    chain.join(" ")
                ));
                let save = file
                    .as_ref()
                    .map(|file| format!("printf '\\n%s\\n' {rule} >>{}", quote(file)));
                saving(format!("nft {rule}"), save)
            }
            Self::Iptables { files } => {
                let rule = format!("-I INPUT -s {sender} -p {protocol} --dport {port} -j ACCEPT");
                // `iptables-save` would also store the chains of Shoal and Docker, which do harm at the next boot.
                let edit = quote(&format!(r"/^\*filter/,/^COMMIT/s/^COMMIT/{rule}\nCOMMIT/"));
                let file = files[usize::from(sender.is_ipv6())].as_deref();
                saving(
                    format!("{iptables} {rule}"),
                    file.map(|file| format!("sed -i {edit} {}", quote(file))),
                )
            }
        })
    }
}

/// Returns the command that opens a port for one sender in all firewalls. Without a known one, it is for iptables.
pub(crate) fn allow(firewalls: &[Firewall], sender: IpAddr, protocol: &str, port: u16) -> String {
    let open = |firewall: &Firewall| firewall.allow(sender, protocol, port);
    let mut steps = Vec::from_iter(firewalls.iter().filter_map(open));
    if steps.is_empty() {
        steps.extend(open(&Firewall::Iptables {
            files: [None, None],
        }));
    }

    let (commands, lasting): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
    match lasting.contains(&false) {
        true => format!(
            "{} # also add it where the rules come from at a boot",
            commands.join(" && ")
        ),
        false => commands.join(" && "),
    }
}

/// Returns the chains of the hook `input` that can refuse a node. A list of banned addresses, as fail2ban's, does not.
fn refusing_chains(ruleset: &str) -> Vec<[String; 3]> {
    let mut found = Vec::new();
    for table in format!("\n{ruleset}").split("\ntable ").skip(1) {
        let mut head = table.split_whitespace();
        let family = head.next().unwrap_or_default();
        let name = head.next().unwrap_or_default();
        for chain in table.split("\n\tchain ").skip(1) {
            let refuses = |line: &str| {
                !line.contains('@')
                    && ["drop", "reject", "REJECT", "jump"]
                        .iter()
                        .any(|word| line.contains(word))
            };
            if chain.contains("type filter hook input") && chain.lines().any(refuses) {
                let chain = chain.split_whitespace().next().unwrap_or_default();
                found.push([family, name, chain].map(str::to_owned));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(table: &str, name: &str, rule: &str) -> String {
        format!(
            "table {table} {{\n\tchain {name} {{\n\t\ttype filter hook input priority 0; policy accept;\n\t\t{rule}\n\t}}\n}}\n"
        )
    }

    fn cure(ruleset: &str, files: &[(&str, &str)]) -> String {
        let read = |path: &str| {
            files
                .iter()
                .find(|(known, _)| *known == path)
                .map(|(_, text)| (*text).to_owned())
        };
        allow(
            &Firewall::detect(ruleset, read),
            [10, 0, 0, 1].into(),
            "udp",
            4789,
        )
    }

    #[test]
    fn a_front_end_gets_its_own_command() {
        assert_eq!(
            cure(
                &chain("ip filter", "INPUT", "jump ufw-before-input"),
                &[("/etc/ufw/ufw.conf", "# on\nENABLED=yes")]
            ),
            "ufw prepend allow from 10.0.0.1 to any port 4789 proto udp"
        );
        let firewalld = cure(&chain("inet firewalld", "filter_INPUT", "reject"), &[]);
        assert!(
            firewalld.ends_with("port=4789 protocol=udp accept' --permanent")
                && !firewalld.contains("nft")
        );
    }

    #[test]
    fn only_a_file_that_declares_the_table_gets_the_rule() {
        let ruleset = chain("inet f2b-table", "f2b", "ip saddr @banned reject")
            + &chain("inet filter", "input", "drop");
        let rule = "'insert rule inet filter input ip saddr 10.0.0.1 udp dport 4789 accept'";
        assert_eq!(
            cure(&ruleset, &[("/etc/nftables.conf", "table inet filter {")]),
            format!("nft {rule} && printf '\\n%s\\n' {rule} >>/etc/nftables.conf")
        );
        let unsaved = cure(&ruleset, &[("/etc/nftables.conf", "# table inet filter {")]);
        assert!(
            unsaved.starts_with(&format!("nft {rule} # also")),
            "{unsaved}"
        );
    }

    #[test]
    fn saved_rules_of_iptables_get_one_line() {
        let saved = cure("", &[("/etc/iptables/rules.v4", "*filter\nCOMMIT")]);
        assert!(
            saved.starts_with(
                "iptables -I INPUT -s 10.0.0.1 -p udp --dport 4789 -j ACCEPT && sed -i"
            )
        );
        assert!(
            saved.ends_with(r"-j ACCEPT\nCOMMIT/' /etc/iptables/rules.v4"),
            "{saved}"
        );
    }
}
