use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, GeneralSubtree,
    IsCa, KeyPair, KeyUsagePurpose, NameConstraints,
};

use super::*;

type Made = CertifiedIssuer<'static, KeyPair>;
type Change = fn(&mut CertificateParams);

/// Makes a certificate with the mark of an authority, as `openssl req -x509` does.
fn make(name: &str, issuer: Option<&Made>, change: Change) -> Made {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

fn accepts(root: &Made, shown: &[&Made]) -> bool {
    let check = Check {
        authorities: &[root.der().clone()],
        purpose: Purpose::Server,
        now: UnixTime::since_unix_epoch(Duration::from_hours(500_000)),
    };
    let shown: Vec<_> = shown.iter().map(|made| made.der().clone()).collect();
    check.accepts(&shown[0], &shown[1..])
}

/// Checks a chain of three certificates, of which the one at `place` is changed. The root has the place 0.
fn accepts_with(place: usize, change: Change) -> bool {
    let at = |here| {
        if here == place {
            change
        } else {
            |_: &mut _| ()
        }
    };
    let root = make("root", None, at(0));
    let middle = make("middle", Some(&root), at(1));
    accepts(&root, &[&make("own", Some(&middle), at(2)), &middle])
}

#[test]
fn each_certificate_of_a_chain_has_to_be_usable() {
    let refused: [Change; 5] = [
        |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1),
        |params| params.not_before = rcgen::date_time_ymd(2999, 1, 1),
        |params| params.extended_key_usages = vec![ClientAuth],
        |params| {
            params.name_constraints = Some(NameConstraints {
                permitted_subtrees: vec![GeneralSubtree::DnsName("other.test".to_owned())],
                excluded_subtrees: Vec::new(),
            });
        },
        |params| {
            let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
            unknown.set_criticality(true);
            params.custom_extensions.push(unknown);
        },
    ];
    for place in 0..3 {
        assert!(accepts_with(place, |_| ()));
        assert!(accepts_with(place, |params| params.extended_key_usages = vec![Any]));
        for (number, change) in refused.into_iter().enumerate() {
            assert!(!accepts_with(place, change), "change {number} at {place}");
        }
    }
}

#[test]
fn only_authorities_issue_certificates() {
    for place in 0..2 {
        assert!(!accepts_with(place, |params| params.is_ca = IsCa::NoCa));
        assert!(!accepts_with(place, |params| params.is_ca = IsCa::ExplicitNoCa));
        assert!(!accepts_with(place, |params| params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature]));
    }
    let last: Change = |params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    assert!(!accepts_with(0, last));
    assert!(accepts_with(1, last));
}

#[test]
fn an_authority_of_the_same_name_does_not_count() {
    let [ours, theirs] = [(); 2].map(|()| make("root", None, |_| ()));
    let own = make("own", Some(&theirs), |_| ());
    assert!(accepts(&theirs, &[&own]));
    assert!(!accepts(&ours, &[&own]));
    assert!(!accepts(&ours, &[&own, &theirs, &theirs, &ours]));
}
