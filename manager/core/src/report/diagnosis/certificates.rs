//! The findings about the certificates of a service's routes.

use super::{Case, Finding, Kind};
use crate::network::certificates::{self, State};

pub(super) fn findings(case: Case<'_>) -> impl Iterator<Item = Finding> {
    let all = certificates::of_spec(case.store, &case.service.spec, case.now);
    all.filter_map(|(_, status)| match status.state {
        _ if status.message.is_empty() => None,
        State::Own | State::Valid => Some(Finding::note(Kind::Certificate, status.message)),
        State::Pending => Some(Finding::waiting(Kind::Certificate, status.message)),
        State::NeedsTerms | State::Failing | State::Expired => {
            Some(Finding::problem(Kind::Certificate, status.message))
        }
    })
}
