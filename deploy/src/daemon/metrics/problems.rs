//! The metrics of the list of problems.

use shoal_manager::MemberStatus;
use shoal_manager_core::store::Store;
use shoal_operations::problems;
use shoal_proto::object::problem::Problem;
use shoal_proto::time::Timestamp;

use super::page::{Labels, Page};

pub(super) fn add(page: &mut Page, store: &Store, members: &[MemberStatus], now: Timestamp) {
    let found = problems::find(store, Some(members), now);
    let is_open = |problem: &Problem| {
        let record = store.problem_record(problem.id());
        record.and_then(|record| record.mute(now)).is_none()
    };

    let open = found.iter().filter(|one| is_open(one)).count();
    page.one(
        "shoal_problems",
        "gauge",
        "Problems that are not muted",
        open,
    );
    page.family(
        "shoal_problem",
        "1 for a problem, and 0 for a muted one",
        found
            .iter()
            .map(|one| (labels(one), u8::from(is_open(one)))),
    );
}

fn labels(problem: &Problem) -> Labels {
    vec![
        ("kind", problem.kind.as_str().to_owned()),
        ("object", problem.name.clone()),
        ("urgency", problem.urgency().to_owned()),
    ]
}
