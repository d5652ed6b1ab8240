//! Compares the orders with the programs that define them.
//!
//! Each test sorts random versions, and lets the program confirm each pair of neighbours. Neighbours differ least,
//! and their order implies the order of all other pairs.

use std::path::Path;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::*;

/// Passes arguments of the form `A lt B` or `A eq B` to a script, which prints `ok` or the false claim for each.
fn assert_agrees(ecosystem: Ecosystem, pattern: &str, count: usize, script: &[&str]) {
    let strategy = proptest::collection::vec(pattern, count);
    let texts = strategy
        .new_tree(&mut TestRunner::default())
        .unwrap()
        .current();
    let parse = |text| (Version::parse(ecosystem, text).expect(text), text);
    let mut versions = Vec::from_iter(texts.iter().map(String::as_str).map(parse));
    versions.sort();

    let mut command = shoal_engine_sys::process::command(Path::new(script[0]));
    command.args(&script[1..]);
    for [(left, left_text), (right, right_text)] in versions.array_windows() {
        let relation = if left < right { "lt" } else { "eq" };
        command.arg(format!("{left_text} {relation} {right_text}"));
    }

    let output = command.output().unwrap();
    let answers = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!(answers.replace("ok\n", ""), "");
    assert_eq!(answers.lines().count(), count - 1);
}

#[test]
fn debian_versions_are_ordered_as_by_dpkg() {
    let pattern = "([01]:)?[01]([.+~aZ019]|99999999999999999999){0,4}(-[01~+.b]{1,3}){0,2}";
    let script = "for claim; do dpkg --compare-versions $claim && echo ok || echo $claim; done";
    assert_agrees(
        Ecosystem::Debian,
        pattern,
        1000,
        &["/bin/sh", "-c", script, "sh"],
    );
}

#[test]
fn python_versions_are_ordered_as_by_pip() {
    let pattern = concat!(
        r"v?(1!)?[01](\.(0|01|10)){0,2}([-._]?(a|alpha|b|c|RC|pre)[012]?)?",
        r"(-1|\.?(post|rev)[02]?)?(\.?dev[01]?)?(\+[a1][-.]?[b02])?",
    );
    let script = "
import operator, sys
from packaging.version import Version
for claim in sys.argv[1:]:
    left, relation, right = claim.split()
    print('ok' if getattr(operator, relation)(Version(left), Version(right)) else claim)";
    assert_agrees(
        Ecosystem::PyPi,
        pattern,
        5000,
        &["/usr/bin/python3", "-c", script],
    );
}
