//! The incidents of a host's certificate.

use shoal_proto::object::certificate::Certificate;

use super::Incident;
use crate::store::change::Object;

/// Each failed attempt is told. A retry or another time for the renewal is no incident.
pub(super) fn of<'a>(old: Option<&Object>, record: &'a Certificate) -> Option<Incident<'a>> {
    let old = match old {
        Some(Object::Certificate(old)) => Some(&**old),
        _ => None,
    };

    if let Some(issued) = &record.issued {
        let before = old.and_then(|old| old.issued.as_ref());
        if before.is_none_or(|before| before.pair != issued.pair) {
            return Some(Incident::CertificateIssued(record, issued));
        }
    }

    let failure = record.failure.as_ref()?;
    let before = old.and_then(|old| old.failure.as_ref());
    let is_new = before.is_none_or(|old| (old.since, old.count) != (failure.since, failure.count));
    is_new.then_some(Incident::CertificateFailed(record, failure))
}
