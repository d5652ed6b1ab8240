use proptest::prelude::*;
use strum::IntoEnumIterator;

use super::*;

/// Checks all pairs of ascending versions. `=` joins equal ones.
fn assert_ascending(ecosystem: Ecosystem, chain: &str) {
    let mut versions = Vec::new();
    for (rank, equal) in chain.split_whitespace().enumerate() {
        for text in equal.split('=') {
            versions.push((rank, text, Version::parse(ecosystem, text).expect(text)));
        }
    }

    for (rank, text, version) in &versions {
        for (other_rank, other_text, other) in &versions {
            assert_eq!(
                version.cmp(other),
                rank.cmp(other_rank),
                "{text} and {other_text}"
            );
        }
    }
}

#[test]
fn alpine() {
    let chain = "1.0 1.01 1.1_alpha 1.1_alpha2 1.1_pre1 1.1_rc1-r3 1.1 1.1-r2 1.1-r10 1.1~ab12-r0
        1.1_git20300101-r0 1.1_p1 1.1_p10 1.1a 1.1w-r1 1.1.0 1.9 1.10";
    assert_ascending(Ecosystem::Alpine, chain);
}

#[test]
fn maven() {
    let chain = "2.0-alpha1=2-a1 2.0-beta9 2.0-beta10 2.0.0.M1 2.0-rc1=2.0.CR1 2.0-SNAPSHOT
        2=2.0.0=2.0.Final=2.0.0.RELEASE=2-ga 2.0-sp1 2.0-jre 2.0.v20300101 2.0-1 2.0.1 2.4 2.12.2
        2.12.2.1 99999999999999999999999";
    assert_ascending(Ecosystem::Maven, chain);
}

#[test]
fn semantic_versions() {
    let chain = "v0.0.0-20300101000000-0123456789ab 0.9.0 1.21.0-0 go1.21rc2=1.21.0-rc.2
        1.21.0-rc.10 go1.21=v1.21.0=1.21.0+build 1.21.10 v2.0.0+incompatible=2";
    assert_ascending(Ecosystem::Go, chain);
}

#[test]
fn gems() {
    let chain =
        "0.9 1.0.a=1.a 1.0.0.beta2 1.0.0.beta10 1.0.0-1=1.pre.1 1.0.rc1 1=1.0.0 1.0.0.1 1.10";
    assert_ascending(Ecosystem::RubyGems, chain);
}

#[test]
fn composer() {
    let chain =
        "1.0-dev 1.0-alpha2=1.0a2 1.0-beta.1 1.0-RC2 1.0-rc10 v1.0=1.0.0.0 1.0-p1 1.0.1 1.10";
    assert_ascending(Ecosystem::Packagist, chain);
}

#[test]
fn branches_and_placeholders_are_no_versions() {
    for (ecosystem, text) in [
        (Ecosystem::Alpine, "1.0_odd"),
        (Ecosystem::Debian, "x:1"),
        (Ecosystem::Go, "(devel)"),
        (Ecosystem::Maven, "${log4j.version}"),
        (Ecosystem::Npm, "file:../lib2"),
        (Ecosystem::Npm, "1.x"),
        (Ecosystem::Packagist, "2.x-dev"),
        (Ecosystem::Packagist, "dev-2"),
        (Ecosystem::RubyGems, "~> 1"),
    ] {
        assert_eq!(Version::parse(ecosystem, text), None, "{text}");
    }
}

proptest! {
    #[test]
    fn any_texts_compare_alike_in_both_directions(
        texts in prop::array::uniform2("[01]([-.0-2ap_~+:é]|rc|-r){0,6}"),
    ) {
        for ecosystem in Ecosystem::iter() {
            let [left, right] = texts.each_ref().map(|text| Version::parse(ecosystem, text));
            prop_assert_eq!(left.cmp(&right), right.cmp(&left).reverse());
        }
    }
}
