//! The firewalls that filter a machine's input, and the lasting way to open ports in each.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_proto::network::route::{HTTP_PORT, HTTPS_PORT};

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

    /// Returns the command, and whether it lasts; `None` if the firewall does not see the rule's packets, or if its
    /// command for IPv4 covers them.
    fn allow(&self, rule: &Rule) -> Option<(String, bool)> {
        let is_repeated = rule.is_ipv6 && rule.senders.is_empty();
        let ip = if rule.is_ipv6 { "ip6" } else { "ip" };
        let saving = |command: String, save: Option<String>| match save {
            Some(save) => (format!("{command} && {save}"), true),
            None => (command, false),
        };
        Some(match self {
            Self::Ufw | Self::Firewalld if is_repeated => return None,
            Self::Ufw => (rule.for_ufw(), true),
            Self::Firewalld => (rule.for_firewalld(), true),
            Self::Nftables { chain, .. }
                if chain[0] != ip && (chain[0] != "inet" || is_repeated) =>
            {
                return None;
            }
            Self::Nftables { chain, file } => {
                let rule = quote(&format!(
                    "insert rule {} {}",
                    chain.join(" "),
                    rule.for_nftables(ip)
                ));
                let save = file
                    .as_ref()
                    .map(|file| format!("printf '\\n%s\\n' {rule} >>{}", quote(file)));
                saving(format!("nft {rule}"), save)
            }
            Self::Iptables { files } => {
                let file = files[usize::from(rule.is_ipv6)].as_deref();
                let rule = rule.for_iptables();
                // `iptables-save` would also store the chains of Shoal and Docker, which do harm at the next boot.
                let edit = quote(&format!(r"/^\*filter/,/^COMMIT/s/^COMMIT/{rule}\nCOMMIT/"));
                saving(
                    format!("{ip}tables {rule}"),
                    file.map(|file| format!("sed -i {edit} {}", quote(file))),
                )
            }
        })
    }
}

/// The input that a node has to admit. The ports of services are never part of it, because only their owner knows
/// who may reach them.
#[derive(Debug, Clone, Default)]
pub struct Opening {
    /// The addresses of all nodes.
    pub nodes: BTreeSet<IpAddr>,
    /// The cluster's ports, which only `nodes` may reach.
    pub tcp: BTreeSet<u16>,
    pub udp: BTreeSet<u16>,
    /// Whether everybody may reach the ports of routes.
    pub admits_visitors: bool,
}

impl Opening {
    /// Returns one command for all firewalls of a machine. Without a known firewall, it is for iptables.
    pub(crate) fn command(&self, firewalls: &[Firewall]) -> String {
        let fallback = Firewall::Iptables {
            files: [None, None],
        };
        let mut steps = Vec::new();
        for rule in self.rules() {
            let before = steps.len();
            steps.extend(firewalls.iter().filter_map(|one| one.allow(&rule)));
            if steps.len() == before && (firewalls.is_empty() || !rule.senders.is_empty()) {
                steps.extend(fallback.allow(&rule));
            }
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

    /// The rules for IPv6 come last, because their commands fail on a host without it.
    fn rules(&self) -> Vec<Rule> {
        let mut rules = Vec::new();
        for is_ipv6 in [false, true] {
            let of_family = self.nodes.iter().filter(|addr| addr.is_ipv6() == is_ipv6);
            let senders = Vec::from_iter(of_family.copied());
            for (protocol, ports) in [("tcp", &self.tcp), ("udp", &self.udp)] {
                if !senders.is_empty() && !ports.is_empty() {
                    rules.push(Rule {
                        is_ipv6,
                        senders: senders.clone(),
                        protocol,
                        ports: ports.iter().copied().collect(),
                    });
                }
            }
            if self.admits_visitors {
                rules.push(Rule {
                    is_ipv6,
                    senders: Vec::new(),
                    protocol: "tcp",
                    ports: vec![HTTP_PORT, HTTPS_PORT],
                });
            }
        }
        rules
    }
}

struct Rule {
    is_ipv6: bool,
    /// Empty for everybody.
    senders: Vec<IpAddr>,
    protocol: &'static str,
    ports: Vec<u16>,
}

impl Rule {
    fn for_ufw(&self) -> String {
        let ports = joined(&self.ports, ",");
        let protocol = self.protocol;
        match self.senders.is_empty() {
            true => format!("ufw allow {ports}/{protocol}"),
            false => self.for_each_sender(&format!(
                "ufw prepend allow from $node to any port {ports} proto {protocol}"
            )),
        }
    }

    fn for_firewalld(&self) -> String {
        let protocol = self.protocol;
        let version = if self.is_ipv6 { 6 } else { 4 };
        let option = |port: &u16| match self.senders.is_empty() {
            true => format!("--add-port={port}/{protocol}"),
            false => format!(
                "--add-rich-rule=\"rule family=ipv{version} source address=$node port port={port} \
                 protocol={protocol} accept\""
            ),
        };
        let options = Vec::from_iter(self.ports.iter().map(option)).join(" ");
        let add = format!("for mode in '' --permanent; do firewall-cmd $mode {options}; done");
        match self.senders.is_empty() {
            true => add,
            false => self.for_each_sender(&add),
        }
    }

    fn for_each_sender(&self, command: &str) -> String {
        format!(
            "for node in {}; do {command}; done",
            joined(&self.senders, " ")
        )
    }

    fn for_nftables(&self, ip: &str) -> String {
        let senders = match self.senders.is_empty() {
            true => String::new(),
            false => format!("{ip} saddr {{ {} }} ", joined(&self.senders, ", ")),
        };
        let ports = joined(&self.ports, ", ");
        format!("{senders}{} dport {{ {ports} }} accept", self.protocol)
    }

    fn for_iptables(&self) -> String {
        let senders = match self.senders.is_empty() {
            true => String::new(),
            false => format!("-s {} ", joined(&self.senders, ",")),
        };
        let ports = match self.ports.as_slice() {
            [port] => format!("--dport {port}"),
            ports => format!("-m multiport --dports {}", joined(ports, ",")),
        };
        format!("-I INPUT {senders}-p {} {ports} -j ACCEPT", self.protocol)
    }
}

fn joined(items: &[impl Display], separator: &str) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(separator)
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
        let opening = Opening {
            nodes: BTreeSet::from([IpAddr::from([10, 0, 0, 1])]),
            udp: BTreeSet::from([4789]),
            ..Opening::default()
        };
        opening.command(&Firewall::detect(ruleset, read))
    }

    #[test]
    fn one_command_admits_all_nodes_and_the_visitors() {
        let opening = Opening {
            nodes: ["10.0.0.1", "10.0.0.2", "fd00::3"]
                .iter()
                .map(|one| one.parse().unwrap())
                .collect(),
            tcp: BTreeSet::from([2377, 7946]),
            udp: BTreeSet::new(),
            admits_visitors: true,
        };
        assert_eq!(
            opening.command(&[Firewall::Ufw]),
            "for node in 10.0.0.1 10.0.0.2; do ufw prepend allow from $node to any port 2377,7946 proto tcp; done \
             && ufw allow 80,443/tcp \
             && for node in fd00::3; do ufw prepend allow from $node to any port 2377,7946 proto tcp; done"
        );
        assert_eq!(
            opening.command(&[]),
            "iptables -I INPUT -s 10.0.0.1,10.0.0.2 -p tcp -m multiport --dports 2377,7946 -j ACCEPT \
             && iptables -I INPUT -p tcp -m multiport --dports 80,443 -j ACCEPT \
             && ip6tables -I INPUT -s fd00::3 -p tcp -m multiport --dports 2377,7946 -j ACCEPT \
             && ip6tables -I INPUT -p tcp -m multiport --dports 80,443 -j ACCEPT \
             # also add it where the rules come from at a boot"
        );
    }

    #[test]
    fn a_front_end_gets_its_own_command() {
        assert_eq!(
            cure(
                &chain("ip filter", "INPUT", "jump ufw-before-input"),
                &[("/etc/ufw/ufw.conf", "# on\nENABLED=yes")]
            ),
            "for node in 10.0.0.1; do ufw prepend allow from $node to any port 4789 proto udp; done"
        );
        let firewalld = cure(&chain("inet firewalld", "filter_INPUT", "reject"), &[]);
        assert_eq!(
            firewalld,
            "for node in 10.0.0.1; do for mode in '' --permanent; do firewall-cmd $mode --add-rich-rule=\"rule \
             family=ipv4 source address=$node port port=4789 protocol=udp accept\"; done; done"
        );
    }

    #[test]
    fn only_a_file_that_declares_the_table_gets_the_rule() {
        let ruleset = chain("inet f2b-table", "f2b", "ip saddr @banned reject")
            + &chain("inet filter", "input", "drop");
        let rule =
            "'insert rule inet filter input ip saddr { 10.0.0.1 } udp dport { 4789 } accept'";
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
