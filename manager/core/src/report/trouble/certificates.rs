//! Finds the troubles with the certificates of routed hosts.

use shoal_proto::time::Timestamp;

use super::{Kind, Trouble};
use crate::network::certificates::{State, Status};
use crate::network::routes::{Issuer, issuer};
use crate::store::Store;

pub(super) fn of(store: &Store, host: &str, status: &Status, now: Timestamp) -> Option<Trouble> {
    let ends_soon = status.state == State::Own && !status.message.is_empty();
    if !status.state.needs_a_person() && !ends_soon {
        return None;
    }

    let is_valid = now < status.not_after;
    let (kinds, cure) = match issuer(store, host) {
        Some(Issuer::Own(service, _)) => (
            (Kind::OwnCertificateEnding, Kind::OwnCertificateInvalid),
            format!(
                "shoal service update --secret-rm OLD --secret-add source=NEW,target=TARGET {}",
                service.spec.name
            ),
        ),
        _ if status.state == State::NeedsTerms => (
            (Kind::TermsForRenewal, Kind::Terms),
            "shoal swarm update --acme-agree".to_owned(),
        ),
        _ => (
            (Kind::NotRenewed, Kind::NoCertificate),
            format!("shoal route retry {host}"),
        ),
    };
    let (while_valid, afterwards) = kinds;
    let end = status.not_after;
    let (kind, summary) = match is_valid {
        true => (
            while_valid,
            format!("the certificate of {host} was not renewed, and ends at {end}"),
        ),
        false => (afterwards, format!("{host} has no valid certificate")),
    };
    let trouble = Trouble::new(kind, host, summary, "shoal route ls");
    Some(trouble.with_detail(&status.message).with_cure(cure))
}
