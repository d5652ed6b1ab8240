//! The check of a certificate's age.

use std::time::Duration;

use shoal_proto::time::Timestamp;

use crate::check::{CERTIFICATE_EXPIRED, CERTIFICATE_EXPIRING};
use crate::finding::{Finding, Object};

const LONGEST_NOTICE: Duration = Duration::from_hours(30 * 24);
/// Nodes renew their certificates while at least 20 % of the life remain.
const NOTICE_SHARE: f64 = 0.15;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Validity {
    /// Returns `None` if the bytes are no certificate.
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let period = certificate.validity();
        Some(Self {
            not_before: Timestamp::from_seconds(period.not_before.timestamp()),
            not_after: Timestamp::from_seconds(period.not_after.timestamp()),
        })
    }

    pub(crate) fn check(
        self,
        now: Timestamp,
        object: &Object,
        name: &str,
        cure: &str,
    ) -> Option<Finding> {
        let life = self.not_after.since(self.not_before);
        let notice = life.mul_f64(NOTICE_SHARE).min(LONGEST_NOTICE);
        let check = match self.not_after.since(now) {
            Duration::ZERO => CERTIFICATE_EXPIRED,
            left if left < notice => CERTIFICATE_EXPIRING,
            _ => return None,
        };
        Some(check.found(
            object,
            format!("{name} is valid until {}", self.not_after),
            cure,
        ))
    }

    /// Returns a period between two days, which count from time zero.
    #[cfg(test)]
    pub(crate) const fn days(first: i64, last: i64) -> Self {
        Self {
            not_before: Timestamp::from_seconds(first * 86_400),
            not_after: Timestamp::from_seconds(last * 86_400),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_period_is_read_from_a_certificate() {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(1970, 1, 2);
        params.not_after = rcgen::date_time_ymd(1970, 1, 11);
        let certificate = params
            .self_signed(&rcgen::KeyPair::generate().unwrap())
            .unwrap();

        assert_eq!(Validity::of(certificate.der()), Some(Validity::days(1, 10)));
        assert_eq!(Validity::of(b"text"), None);
    }
}
