//! The rules of the policy, without I/O.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use shoal_api_types::{GapKind, ScanReport};
use shoal_engine::image::reference::Reference;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::extension::images::KEYS;
use shoal_proto::spec::{Enforcement, ImagePolicy};
use shoal_proto::time::Timestamp;
use shoal_signature::{PublicKey, Signature};

/// Number of vulnerabilities that a message names.
const NAMED: usize = 3;

pub(super) fn allows_local(policy: &ImagePolicy) -> bool {
    policy
        .registries
        .iter()
        .any(|one| one == ImagePolicy::LOCAL)
}

/// Returns whether the repository of an image is in a listed registry. Only whole parts of a path match.
pub(super) fn allows_repository(policy: &ImagePolicy, image: &Reference) -> bool {
    let name = image.name().to_ascii_lowercase();
    let registries = policy.registries.iter();
    registries
        .filter(|registry| *registry != ImagePolicy::LOCAL)
        .filter_map(|registry| name.strip_prefix(registry.as_str()))
        .any(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) fn wrong_origin(policy: &ImagePolicy) -> String {
    let allowed = policy.registries.join(", ");
    format!("it was neither pulled from nor pushed to an allowed registry ({allowed})")
}

/// The parsed [`ImagePolicy::keys`].
pub struct Keys(Vec<Vec<PublicKey>>);

impl Keys {
    pub fn of(policy: &ImagePolicy) -> Result<Self, Failure> {
        let parse = |group: &Vec<String>| {
            let keys = group.iter().map(|key| PublicKey::from_base64(key));
            keys.collect::<Result<Vec<_>, _>>()
        };
        let groups = policy.keys.iter().map(parse).collect::<Result<_, _>>();
        groups
            .map(Self)
            .map_err(|error| Failure::invalid(format!("invalid key in {KEYS}: {error}")))
    }

    pub(super) fn verifier(&self, digest: String) -> Verifier<'_> {
        Verifier {
            groups: &self.0,
            digest,
            known: Mutex::default(),
        }
    }
}

/// Verifies each signature of a digest once, although a search shows it again with each further answer.
pub(super) struct Verifier<'a> {
    groups: &'a [Vec<PublicKey>],
    digest: String,
    known: Mutex<Vec<(Signature, Vec<usize>)>>,
}

impl Verifier<'_> {
    /// Returns the positions of the groups that have the key of a signature.
    pub(super) fn groups_of(&self, signature: &Signature) -> Vec<usize> {
        let mut known = self.known.lock();
        if let Some((_, groups)) = known.iter().find(|(one, _)| one == signature) {
            return groups.clone();
        }

        let has_signed = |key| signature.is_valid(key, &self.digest);
        let has_signer = |at: &usize| self.groups[*at].iter().any(has_signed);
        let groups = Vec::from_iter((0..self.groups.len()).filter(has_signer));
        known.push((signature.clone(), groups.clone()));
        groups
    }

    pub(super) fn check(&self, signatures: &[Signature]) -> Result<(), String> {
        let signed = Vec::from_iter(signatures.iter().flat_map(|one| self.groups_of(one)));
        let Some((_, group)) = (0..).zip(self.groups).find(|(at, _)| !signed.contains(at)) else {
            return Ok(());
        };

        let names = Vec::from_iter(group.iter().map(PublicKey::fingerprint));
        Err(format!(
            "it is not signed by the key {}",
            names.join(" or ")
        ))
    }
}

/// The findings about one image.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    violations: BTreeSet<String>,
    /// Doubts that refuse no image.
    remarks: BTreeSet<String>,
}

impl Verdict {
    pub(super) fn add(&mut self, checked: Result<(), String>) {
        self.violations.extend(checked.err());
    }

    /// Returns whether the image may still pass. A manager loads nothing for an image that is refused anyway.
    pub(super) fn is_open(&self, policy: &ImagePolicy) -> bool {
        self.violations.is_empty() || policy.enforcement != Enforcement::Refuse
    }

    pub(super) fn add_report(
        &mut self,
        policy: &ImagePolicy,
        mut report: ScanReport,
        now: Timestamp,
    ) {
        let Some(highest) = policy.max_severity else {
            return;
        };

        report.except(&policy.exceptions, now);
        let mut severe = report
            .vulnerabilities
            .iter()
            .filter(|found| found.severity > highest && found.excepted_until.is_none())
            .map(|found| format!("{} ({}) in {}", found.id, found.severity, found.package));
        let named = Vec::from_iter(severe.by_ref().take(NAMED)).join(", ");
        if !named.is_empty() {
            let more = match severe.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            self.add(Err(format!(
                "it has vulnerabilities above {highest}: {named}{more}"
            )));
        }

        for gap in report.gaps {
            let name = gap.kind.into_str();
            let mut exceptions = policy.exceptions.iter();
            let is_excepted = exceptions.any(|one| one.id == name && one.expires > now);

            let text = format!("its scan is incomplete ({name}): {}", gap.message);
            // Otherwise a failing download would block all deployments some days later.
            if is_excepted || gap.kind == GapKind::OldAdvisories {
                self.remarks.insert(text);
            } else {
                self.violations.insert(text);
            }
        }
    }

    /// Returns the warnings for the user, or the refusal.
    pub(super) fn enforce(self, policy: &ImagePolicy, image: &str) -> Result<Vec<String>, Failure> {
        // Names of packages come from the image, and Docker's CLI prints the message as it is.
        let printable = |text: String| text.replace(char::is_control, " ");
        if !self.is_open(policy) {
            let reasons = Vec::from_iter(self.violations).join("; ");
            let message = format!("the cluster's image policy refuses {image}: {reasons}");
            return Err(Failure::new(
                ErrorKind::PermissionDenied,
                printable(message),
            ));
        }

        let reasons = self.violations.iter().chain(&self.remarks);
        Ok(reasons
            .map(|why| {
                printable(format!(
                    "the cluster's image policy warns of {image}: {why}"
                ))
            })
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::{Gap, Vulnerability};
    use shoal_proto::spec::vulnerability::Severity;

    use super::*;

    fn policy(exceptions: &[&str]) -> ImagePolicy {
        ImagePolicy {
            enforcement: Enforcement::Refuse,
            max_severity: Some(Severity::Medium),
            exceptions: exceptions.iter().map(|one| one.parse().unwrap()).collect(),
            ..ImagePolicy::default()
        }
    }

    fn judge(policy: &ImagePolicy, report: ScanReport) -> Result<Vec<String>, Failure> {
        let now = Timestamp::parse("2030-01-02T12:00:00Z").unwrap();
        let mut verdict = Verdict::default();
        verdict.add_report(policy, report, now);
        verdict.enforce(policy, "web")
    }

    fn vulnerable(severity: Severity) -> ScanReport {
        let found = Vulnerability {
            id: "CVE-1".to_owned(),
            aliases: vec!["GHSA-1".to_owned()],
            package: "lib\x1b[2J".to_owned(),
            severity,
            ..Vulnerability::default()
        };
        ScanReport {
            vulnerabilities: vec![found],
            ..ScanReport::default()
        }
    }

    fn incomplete(kind: GapKind) -> ScanReport {
        let message = String::new();
        ScanReport {
            gaps: vec![Gap { kind, message }],
            ..ScanReport::default()
        }
    }

    #[test]
    fn a_registry_matches_by_whole_parts() {
        let registries = ["r.example/team", "s.example", "docker.io/library", "local"];
        let policy = ImagePolicy {
            registries: registries.map(str::to_owned).into(),
            ..ImagePolicy::default()
        };
        let allows = |name| allows_repository(&policy, &Reference::parse(name).unwrap());

        for good in [
            "r.example/team/web:1",
            "r.example/team",
            "s.example/a",
            "nginx",
        ] {
            assert!(allows(good), "{good}");
        }
        for bad in [
            "r.example/teams/web",
            "s.example.org/a",
            "s.example:81/a",
            "local/web",
            "Local/web",
        ] {
            assert!(!allows(bad), "{bad}");
        }
    }

    #[test]
    fn only_a_higher_severity_without_a_valid_exception_is_refused() {
        assert_eq!(
            judge(&policy(&[]), vulnerable(Severity::Medium)),
            Ok(vec![])
        );
        assert_eq!(
            judge(&policy(&["ghsa-1=2030-01-02"]), vulnerable(Severity::High)),
            Ok(vec![])
        );

        let refusal = judge(&policy(&["CVE-1=2030-01-01"]), vulnerable(Severity::High));
        assert_eq!(
            refusal.unwrap_err().message,
            "the cluster's image policy refuses web: it has vulnerabilities above medium: \
             CVE-1 (high) in lib [2J"
        );
    }

    #[test]
    fn a_policy_that_warns_refuses_nothing() {
        let policy = ImagePolicy {
            enforcement: Enforcement::Warn,
            ..policy(&[])
        };
        let warnings = judge(&policy, vulnerable(Severity::Critical)).unwrap();
        assert!(warnings[0].contains("CVE-1"));
    }

    #[test]
    fn an_incomplete_scan_never_passes_in_silence() {
        for kind in [
            GapKind::MissingAdvisories,
            GapKind::UnknownSystem,
            GapKind::Unreadable,
        ] {
            assert!(judge(&policy(&[]), incomplete(kind)).is_err());

            let lenient = policy(&[&format!("{}=2030-06-01", kind.into_str())]);
            assert_eq!(judge(&lenient, incomplete(kind)).unwrap().len(), 1);
        }

        let warnings = judge(&policy(&[]), incomplete(GapKind::OldAdvisories));
        assert_eq!(warnings.unwrap().len(), 1);
    }
}
