//! The checks of the certificates of routed hosts.

use crate::check::{ROUTE_CERTIFICATE, ROUTE_RENEWAL, ROUTE_TERMS};
use crate::finding::{Finding, Object};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateTrouble {
    pub host: String,
    pub fault: CertificateFault,
    pub detail: String,
    /// The service whose secrets have the certificate; `None` if the cluster gets it.
    pub owner: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateFault {
    Terms,
    /// The certificate is missing or has expired.
    Invalid,
    NotRenewed,
}

pub(super) fn check(trouble: &CertificateTrouble) -> Finding {
    let check = match trouble.fault {
        CertificateFault::Terms => ROUTE_TERMS,
        CertificateFault::Invalid => ROUTE_CERTIFICATE,
        CertificateFault::NotRenewed => ROUTE_RENEWAL,
    };
    let cure = match (trouble.fault, &trouble.owner) {
        (CertificateFault::Terms, _) => "shoal swarm update --acme-agree".to_owned(),
        (_, None) => format!("shoal route retry {}", trouble.host),
        (_, Some(service)) => format!(
            "shoal service update --secret-rm OLD --secret-add source=NEW,target=TARGET {service}"
        ),
    };
    Finding {
        restarts_tasks: trouble.owner.is_some(),
        ..check.found(&Object::new("host", &trouble.host), &trouble.detail, cure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cure_depends_on_the_origin_of_the_certificate() {
        let found = |fault, owner: Option<&str>| {
            let finding = check(&CertificateTrouble {
                host: "a.example.com".to_owned(),
                fault,
                detail: String::new(),
                owner: owner.map(str::to_owned),
            });
            format!("{}: {}", finding.check, finding.cure)
        };
        assert!(found(CertificateFault::Terms, None).ends_with("--acme-agree"));
        assert_eq!(
            found(CertificateFault::Invalid, None),
            "route-certificate: shoal route retry a.example.com"
        );
        let own = found(CertificateFault::NotRenewed, Some("web"));
        assert!(own.starts_with("route-renewal: shoal service update") && own.ends_with(" web"));
    }
}
