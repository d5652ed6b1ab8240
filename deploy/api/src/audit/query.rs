//! The parameters of the routes that read the audit log.

use shoal_api_types::AuditOutcome;
use shoal_operations::audit::Selection;
use shoal_proto::time::Timestamp;

use crate::error::ApiError;
use crate::query::Query;

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 10_000;
const PARAMETERS: [&str; 8] = [
    "limit", "since", "until", "user", "role", "action", "object", "outcome",
];

pub(super) fn selection(query: &Query) -> Result<Selection, ApiError> {
    let limit = query.number("limit")?.unwrap_or(DEFAULT_LIMIT);
    if !(1..=MAX_LIMIT).contains(&limit) {
        return Err(ApiError::invalid(format!(
            "invalid limit {limit}: must be between 1 and {MAX_LIMIT}"
        )));
    }

    let outcomes = values(query, "outcome");
    let known = AuditOutcome::ALL.map(<&str>::from);
    if let Some(other) = outcomes.iter().find(|one| !known.contains(&one.as_str())) {
        return Err(ApiError::invalid(format!(
            "invalid outcome {other:?}: expected done, failed or refused"
        )));
    }

    Ok(Selection {
        limit,
        since: query.instant("since")?.unwrap_or(Timestamp::ZERO),
        until: query.instant("until")?.unwrap_or(Timestamp::MAX),
        users: values(query, "user"),
        roles: values(query, "role"),
        actions: values(query, "action"),
        objects: values(query, "object"),
        outcomes,
    })
}

/// Returns the query that asks another node for the same selection.
pub(super) fn forwarded(query: &Query) -> String {
    let mut pairs = Vec::new();
    for name in PARAMETERS {
        for value in values(query, name) {
            let escaped = String::from_iter(value.bytes().map(|byte| format!("%{byte:02x}")));
            pairs.push(format!("{name}={escaped}"));
        }
    }
    pairs.join("&")
}

fn values(query: &Query, name: &str) -> Vec<String> {
    let mut values = query.all(name);
    values.retain(|value| !value.is_empty());
    values
}

#[cfg(test)]
mod tests {
    use shoal_api_types::AuditEntry;

    use super::*;

    fn parse(query: &str) -> Result<Selection, ApiError> {
        selection(&Query::parse(query))
    }

    fn entry(time: &str) -> AuditEntry {
        AuditEntry {
            time: format!("1970-01-01T00:00:{time}Z"),
            user: "ann".to_owned(),
            action: "service.update".to_owned(),
            object: "shop_web".to_owned(),
            ..AuditEntry::default()
        }
    }

    #[test]
    fn an_entry_must_match_one_value_of_each_filter() {
        let matches = |query| parse(query).unwrap().matches(&entry("10"));

        for query in [
            "user=",
            "user=bob&user=ann",
            "action=service&object=shop",
            "since=10&until=10",
        ] {
            assert!(matches(query), "{query}");
        }
        for query in [
            "user=an",
            "user=ann&outcome=refused",
            "role=admin",
            "since=11",
            "until=9",
        ] {
            assert!(!matches(query), "{query}");
        }
    }

    #[test]
    fn invalid_values_are_refused() {
        for query in ["limit=0", "limit=10001", "limit=x", "outcome=ok", "since=x"] {
            assert_eq!(parse(query).unwrap_err().status(), 400, "{query}");
        }
    }

    #[test]
    fn entries_are_sorted_by_time_and_not_by_its_text() {
        let mut entries = vec![entry("10"), entry("09"), entry("10.5")];
        parse("limit=2").unwrap().keep_newest(&mut entries);
        assert_eq!(entries, [entry("10.5"), entry("10")]);
    }

    #[test]
    fn another_node_gets_the_same_selection() {
        let query =
            "limit=3&since=1.5&until=9&user=a%26b+c&user=d&role=r&action=a&object=o&outcome=done";
        assert_eq!(
            parse(&forwarded(&Query::parse(query))).unwrap(),
            parse(query).unwrap()
        );
    }
}
