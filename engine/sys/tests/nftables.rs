//! Tests of nftables. Each runs in a new network namespace and needs root.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(
    clippy::too_many_lines,
    reason = "a live test runs many steps in the same network namespace"
)]

use std::cell::OnceCell;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, Stdio};

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, conntrack, link};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Set, Table, Verdict,
    Verified, foreign,
};

#[expect(clippy::disallowed_methods, reason = "a test runs nft as an oracle")]
fn start_nft(args: &[&str]) -> Child {
    std::process::Command::new("nft")
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn nft(args: &[&str], input: &str) -> String {
    let mut child = start_nft(args);
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();

    let output = child.wait_with_output().unwrap();
    assert!(
        output.status.success(),
        "{}\n{input}",
        String::from_utf8_lossy(&output.stderr)
    );

    String::from_utf8(output.stdout).unwrap()
}

/// Returns the words that `nft list ruleset` prints. They are sorted, because `nft` prints the
/// elements of a set in the order of the kernel's hash table.
fn listing() -> Vec<String> {
    let mut words: Vec<String> = nft(&["-nn", "list", "ruleset"], "")
        .split([' ', '\n', '\t', ','])
        .map(str::to_owned)
        .collect();

    words.sort();
    words.retain(|word| !word.is_empty());
    words
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Returns an IPv4 address, or an IPv6 address that begins with its bytes.
fn ip_of(version: IpVersion, text: &str) -> IpAddr {
    version.address(shoal_engine_sys::ip::number(ip(text)) << (version.bits() - 32))
}

fn everything() -> Ruleset {
    everything_of(IpVersion::V4)
}

fn everything_of(version: IpVersion) -> Ruleset {
    let ip = |text: &str| ip_of(version, text);
    let mut ruleset = Ruleset::new(version);
    let address = Kind::Address;
    let protocol = Kind::Protocol;
    let port = Kind::Port;
    let backend = |addr: &str, port| vec![Datum::Address(ip(addr)), Datum::Port(port)];
    ruleset.set(
        "published",
        Set::map(
            &[protocol, port],
            &[address, port],
            [
                (
                    vec![Datum::Protocol(6), Datum::Port(8080)],
                    backend("172.17.0.2", 80),
                ),
                (
                    vec![Datum::Protocol(17), Datum::Port(53)],
                    backend("172.17.0.3", 53),
                ),
            ],
        ),
    );

    ruleset.set(
        "published_at",
        Set::map(
            &[address, protocol, port],
            &[address, port],
            [(
                vec![
                    Datum::Address(ip("127.0.0.1")),
                    Datum::Protocol(6),
                    Datum::Port(81),
                ],
                backend("10.0.0.9", 8),
            )],
        ),
    );

    ruleset.set(
        "mesh",
        Set::verdicts(
            &[protocol, port],
            [(
                vec![Datum::Protocol(6), Datum::Port(3)],
                Verdict::Jump("m".to_owned()),
            )],
        ),
    );

    ruleset.set(
        "addresses",
        Set::of(&[address], [vec![Datum::Address(ip("10.1.2.3"))]]),
    );

    ruleset.set("ports", Set::of(&[port], [vec![Datum::Port(99)]]));
    ruleset.set(
        "interfaces",
        Set::of(
            &[Kind::Interface],
            [vec![Datum::Interface("br-0123456789a".to_owned())]],
        ),
    );

    ruleset.set(
        "to",
        Set::verdicts(
            &[Kind::Interface],
            [(
                vec![Datum::Interface("lo".to_owned())],
                Verdict::Jump("m2".to_owned()),
            )],
        ),
    );

    ruleset.chain(
        "m",
        Chain::regular(vec![Rule::new(
            [Match::Protocol(6)],
            Action::Balance(
                vec![ip("10.0.0.5"), ip("10.0.0.6"), ip("10.0.0.7")],
                Some(80),
            ),
        )]),
    );

    ruleset.chain(
        "m2",
        Chain::regular(vec![Rule::new(
            [Match::OneOf(3)],
            Action::Verdict(Verdict::Return),
        )]),
    );

    let links = [
        Match::InputGroup(7),
        Match::NotInputGroup(9),
        Match::NotOutputGroup(7),
    ];
    let vxlan = [Match::Port(17, 4789), Match::Vni(4097), Match::NotVni(4095)];
    let rules = [links, vxlan].map(|matches| Rule::new(matches, Action::Verdict(Verdict::Drop)));
    ruleset.chain("m3", Chain::regular(rules.into()));

    ruleset.chain(
        "raw",
        Chain::base(
            Purpose::Filter,
            Hook::Prerouting,
            -300,
            vec![Rule::new(
                [
                    Match::In(vec![Field::Input], "interfaces".to_owned()),
                    Match::Subnet(Field::Destination, ip("127.0.0.0"), 8),
                ],
                Action::Verdict(Verdict::Drop),
            )],
        ),
    );

    ruleset.chain(
        "nat",
        Chain::base(
            Purpose::Nat,
            Hook::Output,
            -100,
            vec![
                Rule::new(
                    [Match::LocalDestination],
                    Action::RedirectBy(
                        vec![Field::Destination, Field::Protocol, Field::Port],
                        "published_at".to_owned(),
                    ),
                ),
                Rule::new(
                    [],
                    Action::RedirectBy(vec![Field::Protocol, Field::Port], "published".to_owned()),
                ),
                Rule::new(
                    [],
                    Action::Lookup(vec![Field::Protocol, Field::Port], "mesh".to_owned()),
                ),
                Rule::new(
                    [
                        Match::Subnet(Field::Destination, ip("127.0.0.11"), 32),
                        Match::Port(17, 53),
                    ],
                    Action::Redirect(ip("127.0.0.11"), Some(40001)),
                ),
                Rule::new(
                    [Match::Subnet(Field::Destination, ip("10.0.0.2"), 32)],
                    Action::Redirect(ip("10.0.0.3"), None),
                ),
                Rule::new(
                    [Match::Subnet(Field::Destination, ip("247.0.0.0"), 8)],
                    Action::RedirectInto(ip("10.0.0.0"), 8),
                ),
                Rule::new(
                    [Match::Subnet(Field::Destination, ip("10.0.0.4"), 32)],
                    Action::Balance(vec![ip("10.0.0.5"), ip("10.0.0.6")], None),
                ),
            ],
        ),
    );

    ruleset.chain(
        "source",
        Chain::base(
            Purpose::Nat,
            Hook::Postrouting,
            100,
            vec![
                Rule::new(
                    [
                        Match::Subnet(Field::Source, ip("172.17.0.0"), 16),
                        Match::NotInterface(Field::Output, "shoal0".to_owned()),
                    ],
                    Action::Masquerade,
                ),
                Rule::new(
                    [
                        Match::Interface(Field::Output, "shoal0".to_owned()),
                        Match::NotSubnet(Field::Source, ip("172.17.16.0"), 20),
                        Match::Translated,
                        Match::Mark { value: 1, mask: 5 },
                    ],
                    Action::Masquerade,
                ),
            ],
        ),
    );

    ruleset.chain(
        "filter",
        Chain::base(
            Purpose::Filter,
            Hook::Input,
            0,
            vec![
                Rule::new([Match::Established], Action::Verdict(Verdict::Accept)),
                Rule::new([], Action::Lookup(vec![Field::Input], "to".to_owned())),
                Rule::new(
                    [Match::NotIn(vec![Field::Source], "addresses".to_owned())],
                    Action::Reject,
                ),
                Rule::new(
                    [
                        Match::Protocol(6),
                        Match::In(vec![Field::Port], "ports".to_owned()),
                    ],
                    Action::Reset,
                ),
            ],
        ),
    );

    networks(&mut ruleset);
    marks(&mut ruleset);
    ruleset
}

/// Returns links that have only IPv4.
fn passing(names: &[&str]) -> foreign::Links {
    let names = || names.iter().map(|name| name.to_string()).collect();
    foreign::Links {
        ipv4: names(),
        both: names(),
        ..Default::default()
    }
}

#[test]
fn a_link_passes_only_the_chains_of_its_families() {
    let test = || {
        for family in ["ip", "ip6", "inet"] {
            let chain = "chain forward { type filter hook forward priority 0; policy drop; }";
            nft(
                &["-f", "-"],
                &format!("table {family} own {{\n{chain}\n}}\n"),
            );
        }
        let mut table = Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal");
        let links = foreign::Links {
            ipv6: ["six".to_owned()].into(),
            ..passing(&["four"])
        };
        foreign::accept_forwarding(&mut table, &passing(&["four"]), "").unwrap();
        foreign::accept_forwarding(&mut table, &links, "").unwrap();

        let passes = |family, link| nft(&["list", "table", family, "own"], "").contains(link);
        let found =
            ["ip", "ip6", "inet"].map(|family| [passes(family, "four"), passes(family, "six")]);
        assert_eq!(found, [[true, false], [false, true], [true, false]]);
    };
    Namespace::create(test).unwrap();
}

/// Adds rules that mark connections by a MAC address, and route their packets by the mark.
fn marks(ruleset: &mut Ruleset) {
    let mark = || vec![Datum::Mark(0x0a00_0002)];
    let sender = vec![Datum::Mac([2, 0x42, 10, 0, 0, 2])];
    ruleset.set(
        "senders",
        Set::map(&[Kind::Mac], &[Kind::Mark], [(sender, mark())]),
    );
    ruleset.set("marks", Set::of(&[Kind::Mark], [mark()]));

    let store = Action::MarkConnection(vec![Field::SourceMac], "senders".to_owned());
    let rules = vec![Rule::new([], store)];
    ruleset.chain(
        "store",
        Chain::base(Purpose::Filter, Hook::Prerouting, -150, rules),
    );
    let is_marked = Match::In(vec![Field::ConnectionMark], "marks".to_owned());
    let rules = vec![Rule::new(
        [is_marked, Match::LocalSource],
        Action::MarkPacket,
    )];
    ruleset.chain(
        "restore",
        Chain::base(Purpose::Route, Hook::Output, -150, rules),
    );
}

/// Adds sets whose keys contain names of links and masked addresses.
fn networks(ruleset: &mut Ruleset) {
    let link = || Datum::Interface("br-1".to_owned());
    let pair = [Kind::Interface, Kind::Interface];
    ruleset.set("neighbours", Set::of(&pair, [vec![link(), link()]]));
    let subnet = [Kind::Address, Kind::Interface];
    let own = vec![Datum::Address(ip_of(ruleset.version, "10.1.16.0")), link()];
    ruleset.set("subnets", Set::of(&subnet, [own]));
    let accept = || Action::Verdict(Verdict::Accept);
    let within = vec![Field::Input, Field::Output];
    let leaving = vec![Field::SourceNetwork(20), Field::Output];
    ruleset.chain(
        "networks",
        Chain::regular(vec![
            Rule::new([Match::In(within, "neighbours".to_owned())], accept()),
            Rule::new([Match::NotIn(leaving, "subnets".to_owned())], accept()),
        ]),
    );
}

#[test]
fn the_kernel_reads_both_forms_alike() {
    let rulesets = IpVersion::BOTH.map(everything_of);
    let (_, text) = Namespace::create(|| {
        for ruleset in &rulesets {
            nft(&["-f", "-"], &ruleset.to_text("shoal"));
        }
        listing()
    })
    .unwrap();
    let (_, raw) = Namespace::create(|| {
        let mut table = Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal");
        assert!(table.apply_all(&rulesets).unwrap());
        assert!(!table.apply_all(&rulesets).unwrap(), "applied twice");
        listing()
    })
    .unwrap();
    assert_eq!(text, raw);
    assert!(text.len() > 100);
}

#[test]
fn the_kernel_reads_both_forms_of_a_copy_alike() {
    let rulesets = IpVersion::BOTH.map(|version| {
        let mut ruleset = Ruleset::new(version);
        let mark = (
            vec![Datum::Interface("eth0".to_owned())],
            vec![Datum::Mark(0x5300_0002)],
        );
        ruleset.set("marks", Set::map(&[Kind::Interface], &[Kind::Mark], [mark]));
        let mut actions = vec![
            Action::ClearMark,
            Action::MarkPacketBy(vec![Field::Input], "marks".to_owned()),
            Action::SetPriority(0x5348_0002),
            Action::CopyToLoopback,
        ];
        actions.extend((version == IpVersion::V4).then_some(Action::AllowFragments));
        let rule = |action| Rule::new([Match::Priority(0x5348_0001)], action);
        let rules = Vec::from_iter(actions.into_iter().map(rule));
        ruleset.chain("copy", Chain::base(Purpose::Filter, Hook::Input, 0, rules));
        ruleset
    });
    let (_, text) = Namespace::create(|| {
        for ruleset in &rulesets {
            nft(&["-f", "-"], &ruleset.to_text("shoal"));
        }
        listing()
    })
    .unwrap();
    let (_, raw) = Namespace::create(|| {
        let mut table = Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal");
        table.check(&rulesets[0]).unwrap();
        table.apply_all(&rulesets).unwrap();
        listing()
    })
    .unwrap();
    assert_eq!(text, raw);
}

/// Returns rulesets for a test that replaces each of them by each other one. Every kind of change
/// occurs in one of these replacements.
fn variants() -> Vec<Ruleset> {
    let full = everything();
    let mut less = full.clone();
    less.chains.remove("source");
    less.sets.remove("published");
    less.chain("nat", Chain::base(Purpose::Nat, Hook::Output, -100, vec![]));
    less.set("mesh", Set::verdicts(&[Kind::Protocol, Kind::Port], []));
    less.chains.remove("m");
    let mut values = full.clone();
    values.set(
        "published",
        Set::map(
            &[Kind::Protocol, Kind::Port],
            &[Kind::Address, Kind::Port],
            [(
                vec![Datum::Protocol(6), Datum::Port(8080)],
                vec![Datum::Address(ip("172.17.0.99")), Datum::Port(81)],
            )],
        ),
    );

    let mut moved = full.clone();
    moved.chain(
        "raw",
        Chain::base(Purpose::Filter, Hook::Forward, -1, vec![]),
    );

    moved.set("ports", Set::of(&[Kind::Address], []));
    moved.chain(
        "filter",
        Chain::base(Purpose::Filter, Hook::Input, 0, vec![]),
    );

    let many = (1..=1200u32)
        .map(|n| Ipv4Addr::from(0x0a00_0000 + n).into())
        .collect();
    let mut large = full.clone();
    large.chain(
        "m",
        Chain::regular(vec![Rule::new(
            [Match::Protocol(6)],
            Action::Balance(many, Some(80)),
        )]),
    );

    vec![
        Ruleset::default(),
        everything_of(IpVersion::V6),
        full,
        less,
        values,
        moved,
        large,
    ]
}

#[test]
fn every_change_leads_to_what_a_fresh_load_gives() {
    let variants = variants();
    let fresh: Vec<_> = variants
        .iter()
        .map(|ruleset| {
            let load = || {
                Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal")
                    .apply(ruleset)
                    .unwrap();
                listing()
            };

            Namespace::create(load).unwrap().1
        })
        .collect();

    for from in &variants {
        for (to, expected) in variants.iter().zip(&fresh) {
            let listed = Namespace::create(|| {
                let mut table =
                    Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal");
                table.apply(from).unwrap();
                table.apply(to).unwrap();
                listing()
            });

            assert_eq!(
                &listed.unwrap().1,
                expected,
                "{}\n->\n{}",
                from.to_text("t"),
                to.to_text("t")
            );
        }
    }
}

#[test]
fn tampering_is_found_and_undone_and_strangers_are_left_alone() {
    Namespace::create(|| {
        let mut table = Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal");
        table.apply(&everything()).unwrap();
        assert_eq!(table.verify().unwrap(), Verified::Intact);
        let good = listing();
        for tampering in [
            "flush ruleset",
            "flush chain ip shoal nat",
            "add element ip shoal ports { 7 }",
            "delete element ip shoal published { tcp . 8080 }",
            "delete table ip shoal",
            "add chain ip shoal extra",
            "add table ip6 shoal",
            "add table ip shoal { flags dormant; }",
        ] {
            nft(&["-f", "-"], tampering);
            assert_eq!(table.verify().unwrap(), Verified::Repaired, "{tampering}");
            assert_eq!(listing(), good, "{tampering}");
            assert_eq!(table.verify().unwrap(), Verified::Intact);
        }

        nft(&["-f", "-"], "add table ip other; add chain ip other c");
        assert_eq!(
            table.verify().unwrap(),
            Verified::Intact,
            "a stranger's table is none of ours"
        );

        // With an empty ruleset, `verify` must remove a table that another program creates.
        table.apply(&Ruleset::default()).unwrap();
        assert_eq!(table.verify().unwrap(), Verified::Intact);
        nft(&["-f", "-"], "add table ip shoal; add chain ip shoal extra");
        assert_eq!(table.verify().unwrap(), Verified::Repaired);
        table.apply(&everything()).unwrap();
        assert_eq!(table.verify().unwrap(), Verified::Intact);
        nft(&["-f", "-"], "flush table ip shoal");
        let mut less = everything();
        less.chain("m2", Chain::regular(vec![]));
        assert!(table.apply(&less).unwrap(), "a change on top of tampering");
        nft(&["-f", "-"], "delete table ip other");
        let after = listing();
        let mut second = Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal");
        second.apply(&less).unwrap();
        assert_eq!(listing(), after);
    })
    .unwrap();
}

#[test]
fn a_dropping_policy_of_others_is_overridden_at_the_end_of_their_chain() {
    Namespace::create(|| {
        nft(
            &["-f", "-"],
            "table ip filter { chain FORWARD { \
             type filter hook forward priority 0; policy drop; \
             ct state invalid drop; }; }",
        );
        let table = |name: &str| Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), name);
        let mut first = table("shoal");
        let mut second = table("shoal_2");
        let links = passing(&["shoal0"]);
        let others = passing(&["b"]);
        assert_eq!(
            foreign::accept_forwarding(&mut first, &links, "").unwrap(),
            2
        );
        assert_eq!(
            foreign::accept_forwarding(&mut first, &links, "").unwrap(),
            0
        );
        assert_eq!(
            foreign::accept_forwarding(&mut second, &others, "").unwrap(),
            2
        );
        let text = nft(&["list", "ruleset"], "");
        let at = |part: &str| {
            text.find(part)
                .unwrap_or_else(|| panic!("no {part} in {text}"))
        };
        assert!(at("invalid drop") < at("iifname \"shoal0\" accept comment \"shoal from shoal0\""));
        assert!(text.contains("oifname \"shoal0\" accept"));
        assert_eq!(
            foreign::accept_forwarding(&mut first, &passing(&[]), "").unwrap(),
            2
        );
        assert_eq!(
            foreign::accept_forwarding(&mut second, &passing(&[]), "").unwrap(),
            2
        );
        assert!(!nft(&["list", "ruleset"], "").contains("accept"));
        assert_eq!(
            foreign::accept_forwarding(&mut first, &links, "filter").unwrap(),
            0,
            "the table was to be skipped"
        );
    })
    .unwrap();
}

#[test]
fn rules_of_new_links_follow_the_changes_of_other_programs() {
    Namespace::create(|| {
        let chain = "table ip filter { chain FORWARD { \
                     type filter hook forward priority 0; reject; }; }";
        nft(&["-f", "-"], chain);
        let mut table = Table::new(NetlinkSocket::open(Family::Netfilter).unwrap(), "shoal");
        let mut accept = |names: &[&str]| {
            let links = passing(names);
            let changed = foreign::accept_forwarding(&mut table, &links, "").unwrap();
            let text = nft(&["list", "ruleset"], "");
            let (reached, _) = text.split_once("reject").unwrap();
            for name in names {
                assert!(reached.contains(&format!("from {name}\"")), "{text}");
                assert!(reached.contains(&format!("to {name}\"")), "{text}");
            }
            assert_eq!(text.matches("comment").count(), 2 * names.len(), "{text}");
            changed
        };

        assert_eq!(accept(&["a"]), 2);
        assert_eq!(accept(&["a", "b"]), 2);
        assert_eq!(accept(&["a", "b", "c", "d"]), 4);
        nft(&["-f", "-"], &format!("flush ruleset; {chain}"));
        assert_eq!(accept(&["a", "b", "c", "d", "e"]), 10);
        assert_eq!(accept(&["b", "c", "d", "e", "f", "g"]), 6);
    })
    .unwrap();
}

#[test]
fn a_table_that_is_created_again_has_another_number() {
    Namespace::create(|| {
        let mut socket = NetlinkSocket::open(Family::Netfilter).unwrap();
        let mut number = || foreign::table_handle(&mut socket, "firewalld").unwrap();
        assert_eq!(number(), None);
        nft(&["add", "table", "inet", "firewalld"], "");
        let first = number();
        assert!(first.is_some());
        nft(&["add", "chain", "inet", "firewalld", "a"], "");
        assert_eq!(number(), first);
        nft(
            &["-f", "-"],
            "delete table inet firewalld; add table inet firewalld",
        );
        assert!(number().is_some_and(|again| Some(again) != first));
    })
    .unwrap();
}

#[test]
fn a_chain_that_cannot_be_changed_does_not_keep_others_from_it() {
    Namespace::create(|| {
        let mut socket = NetlinkSocket::open(Family::Netfilter).unwrap();
        foreign::drop_forwarded(&mut socket, IpVersion::V4).unwrap();
        foreign::drop_forwarded(&mut socket, IpVersion::V4).unwrap();
        let text = nft(&["list", "ruleset"], "");
        let policy = "type filter hook forward priority filter; policy drop;";
        assert!(text.contains(policy), "{text}");

        // Only the process that has created such a table can change it.
        let mut owner = start_nft(&["-i"]);
        let table = "add table ip a { flags owner; }; add chain ip a forward { type filter hook \
                     forward priority 10; policy drop; }\n";
        let mut input = owner.stdin.take().unwrap();
        input.write_all(table.as_bytes()).unwrap();
        while !nft(&["list", "ruleset"], "").contains("priority filter + 10") {
            std::thread::yield_now();
        }
        let links = passing(&["shoal0"]);
        let mut table = Table::new(socket, "shoal");
        let error = foreign::accept_forwarding(&mut table, &links, "").unwrap_err();
        assert_eq!(error.source.kind(), std::io::ErrorKind::PermissionDenied);
        assert!(nft(&["list", "ruleset"], "").contains("oifname \"shoal0\" accept"));
        drop(input);
        owner.wait().unwrap();
    })
    .unwrap();
}

#[test]
fn a_new_connection_from_the_port_of_a_forgotten_one_stays() {
    let test = || {
        let mut links = NetlinkSocket::open(Family::Route).unwrap();
        assert!(links.batch(&[link::set_up(1)])[0].is_ok());
        netns::write_setting("ipv4/ip_local_port_range", "40000 40000").unwrap();
        let rules = "table ip t { chain c { type nat hook output priority -100; \
            dnat to numgen inc mod 2 map { 0: 127.0.0.2, 1: 127.0.0.3 }; }; }";
        nft(&["-f", "-"], rules);
        let server = TcpListener::bind("0.0.0.0:80").unwrap();
        let mut socket = NetlinkSocket::open(Family::Netfilter).unwrap();

        // The server closes first, so the client's port is free at once.
        let mut old = TcpStream::connect("127.0.0.9:80").unwrap();
        drop(server.accept().unwrap());
        old.read_to_end(&mut Vec::new()).unwrap();
        drop(old);

        // The choice lies between the kernel's list and the removal.
        let new = OnceCell::new();
        let chosen = conntrack::forget(&mut socket, |connection| {
            new.get_or_init(|| TcpStream::connect("127.0.0.9:80").unwrap());
            connection.answers_from == ip("127.0.0.2")
        });
        assert_eq!(chosen.unwrap(), 1);
        let left = conntrack::forget(&mut socket, |one| one.answers_from == ip("127.0.0.3"));
        assert_eq!(left.unwrap(), 1);
        assert_eq!(conntrack::forget(&mut socket, |_| true).unwrap(), 0);
    };
    Namespace::create(test).unwrap();
}
