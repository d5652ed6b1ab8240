//! Gives the members of options in the configuration file their usual spelling. dockerd reads them in any
//! letter case.

use serde_json::Value;

const BUILDER: [&str; 19] = [
    "gc",
    "enabled",
    "defaultKeepStorage",
    "defaultReservedSpace",
    "defaultMaxUsedSpace",
    "defaultMinFreeSpace",
    "policy",
    "all",
    "keepStorage",
    "reservedSpace",
    "maxUsedSpace",
    "minFreeSpace",
    "keepDuration",
    "filter",
    "history",
    "maxAge",
    "maxEntries",
    "maxSize",
    "entitlements",
];

/// Changes the names in the value of the option `key`. Names that the user has chosen stay.
pub(super) fn respell(key: &str, value: &mut Value) {
    let names: &[&str] = match key {
        "default-address-pools" => return rename(value, &["base", "size"]),
        "builder" => return rename(value, &BUILDER),
        "default-ulimits" => &["Name", "Soft", "Hard"],
        "runtimes" => &["path"],
        _ => return,
    };
    for (_, entry) in value.as_object_mut().into_iter().flatten() {
        rename(entry, names);
    }
}

/// Spells the members of all objects in the value as in `names`.
fn rename(value: &mut Value, names: &[&str]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename(item, names)),
        Value::Object(members) => {
            for (name, mut member) in std::mem::take(members) {
                rename(&mut member, names);
                let usual = names.iter().find(|one| one.eq_ignore_ascii_case(&name));
                members.insert(usual.map_or(name, |&one| one.to_owned()), member);
            }
        }
        _ => {}
    }
}
