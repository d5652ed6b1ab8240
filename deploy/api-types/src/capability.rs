//! The lists of capabilities in a service, as docker's command line writes them.

use std::collections::BTreeSet;

/// Returns the full name of a capability: `net_admin` becomes `CAP_NET_ADMIN`.
pub fn full_name(text: &str) -> String {
    let upper = text.trim().to_ascii_uppercase();
    if upper == "ALL" || upper.starts_with("CAP_") {
        upper
    } else {
        format!("CAP_{upper}")
    }
}

/// Returns whether a value of `--cap-add` or `--cap-drop` empties the list.
pub fn is_reset(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case("RESET")
}

/// Returns the capabilities to add and to drop. Full names are sorted and unique, `ALL` replaces
/// all other names, and a capability that is both added and dropped is added.
pub fn effective(add: &[String], drop: &[String]) -> (Vec<String>, Vec<String>) {
    let add = full_names(add);
    let drop = &full_names(drop) - &add;
    (Vec::from_iter(add), Vec::from_iter(drop))
}

fn full_names(list: &[String]) -> BTreeSet<String> {
    let given = list.iter().filter(|text| !is_reset(text));
    let mut names = BTreeSet::from_iter(given.map(|text| full_name(text)));
    if names.contains("ALL") {
        names.retain(|name| name == "ALL");
    }
    names
}
