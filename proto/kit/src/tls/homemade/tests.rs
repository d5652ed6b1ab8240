use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, GeneralSubtree,
    IsCa, KeyPair, KeyUsagePurpose, NameConstraints, SanType,
};

use super::*;
use crate::tls::trust;

type Made = CertifiedIssuer<'static, KeyPair>;
type Change = fn(&mut CertificateParams);

/// Makes a certificate with the mark of an authority, as `openssl req -x509` does.
fn make(name: &str, issuer: Option<&Made>, change: impl FnOnce(&mut CertificateParams)) -> Made {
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
    let refused: [Change; 4] = [
        expire,
        |params| params.not_before = rcgen::date_time_ymd(2999, 1, 1),
        |params| params.extended_key_usages = vec![ClientAuth],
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

/// Returns whether a name is accepted below a limit of the root, and below the same limit of an intermediate authority.
fn accepts_name(
    name: &SanType,
    permitted: &[GeneralSubtree],
    excluded: &[GeneralSubtree],
) -> [bool; 2] {
    [0, 1].map(|place| {
        let limit = |here| {
            move |params: &mut CertificateParams| {
                params.name_constraints = (here == place).then(|| NameConstraints {
                    permitted_subtrees: permitted.to_vec(),
                    excluded_subtrees: excluded.to_vec(),
                });
            }
        };
        let root = make("root", None, limit(0));
        let middle = make("middle", Some(&root), limit(1));
        let own = make("own", Some(&middle), |params| {
            params.subject_alt_names = vec![name.clone()]
        });
        accepts(&root, &[&own, &middle])
    })
}

#[test]
fn names_keep_to_the_limits_of_their_authorities() {
    let dns = |name: &str| SanType::DnsName(name.try_into().unwrap());
    let mail = |name: &str| SanType::Rfc822Name(name.try_into().unwrap());
    let ip = |address: &str| SanType::IpAddress(address.parse().unwrap());
    let domain = |name: &str| GeneralSubtree::DnsName(name.to_owned());
    let mailbox = |name: &str| GeneralSubtree::Rfc822Name(name.to_owned());
    let subnet = || GeneralSubtree::IpAddress("10.0.0.0/8".parse().unwrap());
    for (name, limit, is_inside) in [
        (dns("a.Corp.test"), domain(".corp.test"), true),
        (dns("corp.test"), domain("corp.test"), true),
        (dns("*.corp.test"), domain("corp.test"), true),
        (dns("corp.test"), domain(".corp.test"), false),
        (dns("othercorp.test"), domain("corp.test"), false),
        (mail("me@a.corp.test"), mailbox(".corp.test"), true),
        (mail("a.corp.test@other.test"), mailbox(".corp.test"), false),
        (mail("you@corp.test"), mailbox("me@corp.test"), false),
        (ip("10.1.2.3"), subnet(), true),
        (ip("11.1.2.3"), subnet(), false),
        (ip("a00::1"), subnet(), false),
    ] {
        let limit = [limit];
        assert_eq!(
            accepts_name(&name, &limit, &[]),
            [is_inside; 2],
            "{name:?} in {limit:?}"
        );
        assert_eq!(
            accepts_name(&name, &[], &limit),
            [!is_inside; 2],
            "{name:?} outside of {limit:?}"
        );
    }
    for malformed in ["corp.test.", "*.corp.test"] {
        assert_eq!(
            accepts_name(&dns("a.corp.test"), &[], &[domain(malformed)]),
            [false; 2]
        );
    }
    let one = [domain("vault.corp.test")];
    assert_eq!(accepts_name(&dns("*.corp.test"), &one, &[]), [false; 2]);
    assert_eq!(accepts_name(&dns("*.corp.test"), &[], &one), [false; 2]);
    assert_eq!(accepts_name(&ip("10.1.2.3"), &one, &[]), [true; 2]);
}

#[test]
fn limits_of_policies_pass_unless_a_policy_is_required() {
    for (field, expected) in [(0x81, true), (0x80, false)] {
        let root = make("root", None, |_| ());
        let middle = make("middle", Some(&root), |params| {
            let mut limits =
                CustomExtension::from_oid_content(&[2, 5, 29, 36], vec![0x30, 3, field, 1, 0]);
            limits.set_criticality(true);
            params.custom_extensions.push(limits);
        });
        let own = make("own", Some(&middle), |_| ());
        assert_eq!(accepts(&root, &[&own, &middle]), expected);
    }
}

#[test]
fn subjects_and_uris_keep_to_the_limits_of_their_authority() {
    let element =
        |tag: u8, content: &[u8]| [&[tag, u8::try_from(content.len()).unwrap()], content].concat();
    let common_name = [element(6, &[0x55, 4, 3]), element(0x0c, b"Our  Name")].concat();
    let subject = element(0x30, &element(0x31, &element(0x30, &common_name)));
    let subtrees =
        [element(0xa4, &subject), element(0x86, b".corp.test")].map(|base| element(0x30, &base));
    let limits = element(0x30, &element(0xa0, &subtrees.concat()));
    let root = make("root", None, |params| {
        params
            .custom_extensions
            .push(CustomExtension::from_oid_content(&[2, 5, 29, 30], limits));
    });
    for (name, uri, expected) in [
        ("our name", "spiffe://a.corp.test/x", true),
        ("their name", "spiffe://a.corp.test/x", false),
        ("our name", "https://a.corp.test@other.test/", false),
        ("our name", "urn:a:b", false),
    ] {
        let own = make(name, Some(&root), |params| {
            params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        });
        assert_eq!(accepts(&root, &[&own]), expected, "{name} {uri}");
    }
}

/// Returns whether an ordinary certificate from `issuer` is accepted from a server, and from a client.
fn verdicts(root: &Made, issuer: &Made, shown: &[&Made]) -> [bool; 2] {
    let own = make("own", Some(issuer), |params| {
        params.is_ca = IsCa::ExplicitNoCa;
        params.subject_alt_names = vec![SanType::DnsName("reg.test".try_into().unwrap())];
    });
    // Another authority that has expired does no harm.
    let trusted = vec![make("old", None, expire).der().clone(), root.der().clone()];
    let shown = Vec::from_iter(shown.iter().map(|made| made.der().clone()));
    let now = UnixTime::since_unix_epoch(Duration::from_hours(500_000));
    let name = "reg.test".try_into().unwrap();
    let of_servers = trust::verifier(trusted.clone()).unwrap();
    let of_clients = trust::client_verifier(trusted).unwrap();
    [
        of_servers
            .verify_server_cert(own.der(), &shown, &name, &[], now)
            .is_ok(),
        of_clients
            .verify_client_cert(own.der(), &shown, now)
            .is_ok(),
    ]
}

fn expire(params: &mut CertificateParams) {
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
}

#[test]
fn issuers_must_be_valid_and_allowed_to_sign() {
    let same: Change = |_| ();
    let plain: Change = |params| params.is_ca = IsCa::ExplicitNoCa;
    let signless: Change = |params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let for_servers: Change = |params| params.extended_key_usages = vec![ServerAuth];
    let for_clients: Change = |params| params.extended_key_usages = vec![ClientAuth];
    for (of_root, of_middle, expected) in [
        (same, same, [true; 2]),
        (expire, same, [false; 2]),
        (plain, same, [false; 2]),
        (same, signless, [false; 2]),
        (for_servers, same, [true, false]),
        (for_clients, same, [false, true]),
    ] {
        let root = make("root", None, of_root);
        let middle = make("middle", Some(&root), of_middle);
        assert_eq!(verdicts(&root, &middle, &[&middle]), expected);
    }
}

#[test]
fn the_path_length_of_a_trusted_authority_counts_only_the_used_chain() {
    let root = make("root", None, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))
    });
    let middle = make("middle", Some(&root), |_| ());
    assert_eq!(verdicts(&root, &middle, &[&middle]), [false; 2]);
    assert_eq!(verdicts(&root, &root, &[]), [true; 2]);
    assert_eq!(verdicts(&root, &root, &[&middle, &root]), [true; 2]);
}
