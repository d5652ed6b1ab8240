//! The option `builder` of the configuration file: how much space the build cache and the history of builds may
//! use. `build_steps.rs` reads the rest of the option.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Deserialize;
use serde_json::Value;
use shoal_engine::builder::cache::collect::CacheRules;
use shoal_engine::builder::cache::filter::{Filter, parse_age};
use shoal_engine::builder::cache::prune::{Limits, PruneRequest};
use shoal_engine::builder::history::HistoryLimits;

use super::value;

/// Keys of the object `builder`.
const KEYS: [&str; 4] = ["gc", "history", "entitlements", "steps"];

/// The object `history`, with the names of dockerd, and with a limit of its size.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct History {
    max_age: String,
    max_entries: usize,
    max_size: String,
}

/// The object `gc`, with the names of dockerd.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Collection {
    enabled: Option<bool>,
    default_keep_storage: String,
    default_reserved_space: String,
    default_max_used_space: String,
    default_min_free_space: String,
    policy: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    all: bool,
    keep_storage: String,
    reserved_space: String,
    max_used_space: String,
    min_free_space: String,
    keep_duration: OneOrMany,
    filter: OneOrMany,
}

/// A text or a list of texts, because the manuals of Docker show both. Older versions of dockerd have written
/// filters as sets: `{"unused-for": {"2200h": true}}`.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum OneOrMany {
    One(String),
    Many(Vec<String>),
    Sets(BTreeMap<String, BTreeMap<String, bool>>),
}

impl Default for OneOrMany {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

impl OneOrMany {
    fn texts(&self) -> Vec<String> {
        match self {
            Self::One(text) => vec![text.clone()],
            Self::Many(texts) => texts.clone(),
            Self::Sets(sets) => {
                let values = |(name, values): (&String, &BTreeMap<String, bool>)| {
                    let values = values.keys();
                    let texts = values.map(|value| format!("{name}={value}"));
                    texts.collect::<Vec<_>>()
                };
                sets.iter().flat_map(values).collect()
            }
        }
    }
}

/// Refuses a value that is no object, and unknown keys in it.
pub(super) fn check(builder: Option<&Value>) -> anyhow::Result<()> {
    let Some(builder) = builder.filter(|builder| !builder.is_null()) else {
        return Ok(());
    };
    let keys = builder
        .as_object()
        .context("invalid option builder: expected an object")?;
    match keys.keys().find(|key| !KEYS.contains(&key.as_str())) {
        Some(key) => bail!("unknown key {key:?} in builder: use {}", KEYS.join(", ")),
        None => Ok(()),
    }
}

/// Reads how many records of past builds stay.
pub(super) fn history_limits(builder: Option<&Value>) -> anyhow::Result<HistoryLimits> {
    let mut limits = HistoryLimits::default();
    let history = builder.and_then(|builder| builder.get("history"));
    let Some(history) = history.filter(|history| !history.is_null()) else {
        return Ok(limits);
    };
    let history = History::deserialize(history).context("invalid option builder.history")?;
    if !history.max_age.is_empty() {
        let age = parse_age(&history.max_age);
        limits.age = age.ok().with_context(|| {
            let age = &history.max_age;
            format!("invalid maxAge {age:?} in builder.history: use a duration such as 48h")
        })?;
    }
    if history.max_entries > 0 {
        limits.records = history.max_entries;
    }
    if !history.max_size.is_empty() {
        limits.bytes = size(&history.max_size, "builder.history")?;
    }
    Ok(limits)
}

/// Reads the rules by which the build cache shrinks.
pub(super) fn cache_rules(builder: Option<&Value>) -> anyhow::Result<CacheRules> {
    let gc = builder.and_then(|builder| builder.get("gc"));
    let Some(gc) = gc.filter(|gc| !gc.is_null()) else {
        return Ok(CacheRules::default());
    };
    let gc = Collection::deserialize(gc).context("invalid option builder.gc")?;
    if gc.enabled == Some(false) {
        return Ok(CacheRules::Own(Vec::new()));
    }
    if gc.policy.is_empty() {
        return Ok(CacheRules::Default(limits(
            [&gc.default_keep_storage, &gc.default_reserved_space],
            &gc.default_max_used_space,
            &gc.default_min_free_space,
        )?));
    }
    let rules = gc.policy.iter().map(Rule::read);
    Ok(CacheRules::Own(rules.collect::<anyhow::Result<_>>()?))
}

fn limits(reserved: [&str; 2], max_used: &str, min_free: &str) -> anyhow::Result<Limits> {
    let bytes = |text: &str| match text {
        "" => Ok(0),
        text => size(text, "builder.gc"),
    };
    let [older, newer] = reserved;
    Ok(Limits {
        reserved_bytes: bytes(older)?.max(bytes(newer)?),
        max_bytes: bytes(max_used)?,
        min_free_bytes: bytes(min_free)?,
    })
}

/// Reads a size in bytes. `option` names its place for the error.
fn size(text: &str, option: &str) -> anyhow::Result<u64> {
    let bytes = value::bytes(text).ok();
    let bytes = bytes.and_then(|bytes| u64::try_from(bytes).ok());
    bytes.with_context(|| format!("invalid size {text:?} in {option}: use a size such as 20GB"))
}

impl Rule {
    fn read(&self) -> anyhow::Result<PruneRequest> {
        let mut unused_for = Duration::ZERO;
        let mut filters = Vec::new();
        let (ages, given) = (self.keep_duration.texts(), self.filter.texts());
        let ages = ages.iter().map(|age| ("until", age.as_str()));
        let given = given.iter();
        let given = given.map(|text| text.split_once('=').unwrap_or((text, "")));
        for (name, value) in ages.chain(given) {
            if ["until", "unused-for"].contains(&name) {
                unused_for =
                    parse_age(value).map_err(|error| anyhow::anyhow!("builder.gc: {error}"))?;
                continue;
            }
            let filter = match value {
                "" => name.to_owned(),
                value => format!("{name}={value}"),
            };
            let filter = Filter::parse(&filter);
            filters.push(filter.map_err(|error| anyhow::anyhow!("builder.gc: {error}"))?);
        }
        let limits = limits(
            [&self.keep_storage, &self.reserved_space],
            &self.max_used_space,
            &self.min_free_space,
        )?;
        let has_condition = self.all || !unused_for.is_zero() || !filters.is_empty();
        if limits == Limits::default() && !has_condition {
            bail!("a rule of builder.gc deletes the whole build cache: give it a size or a filter");
        }
        Ok(PruneRequest {
            filters,
            all: self.all,
            unused_for,
            limits,
            ..PruneRequest::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(gc: &Value) -> anyhow::Result<CacheRules> {
        cache_rules(Some(&json!({ "gc": gc })))
    }

    #[test]
    fn rules_are_read_in_the_forms_of_docker_s_manual() {
        let rules = read(&json!({
            "enabled": true,
            "defaultKeepStorage": "10GB",
            "policy": [
                { "keepStorage": "10GB", "filter": ["unused-for=2200h"] },
                { "reservedSpace": "1GB", "maxUsedSpace": "5GB", "keepDuration": ["48h"],
                    "filter": ["type=source.local,type=exec.cachemount"] },
                { "keepStorage": "100GB", "all": true },
                { "filter": { "unused-for": { "48h": true } } },
            ],
        }));
        let CacheRules::Own(rules) = rules.unwrap() else {
            panic!("the default rules");
        };
        assert_eq!(rules[0].unused_for, Duration::from_secs(2200 * 3600));
        assert_eq!(rules[0].limits.reserved_bytes, 10 << 30);
        assert_eq!(rules[1].filters.len(), 1);
        assert_eq!(rules[1].limits.max_bytes, 5 << 30);
        assert!(rules[2].all);
        assert_eq!(rules[3].unused_for, Duration::from_secs(48 * 3600));
    }

    #[test]
    fn collection_can_be_switched_off_or_limited() {
        let off = read(&json!({ "enabled": false })).unwrap();
        assert!(matches!(off, CacheRules::Own(rules) if rules.is_empty()));
        let limited = read(&json!({ "defaultKeepStorage": "20GB" })).unwrap();
        assert!(
            matches!(limited, CacheRules::Default(limits) if limits.reserved_bytes == 20 << 30)
        );
        for wrong in [
            json!({ "defaultKeepStorage": "much" }),
            json!({ "policy": [{ "filter": ["size=1"] }] }),
            json!({ "policy": [{ "filter": ["until=soon"] }] }),
            json!({ "policy": [{}] }),
            json!({ "polizy": [] }),
        ] {
            assert!(read(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn null_is_like_no_option() {
        check(Some(&Value::Null)).unwrap();
        assert!(check(Some(&json!(1))).is_err());
    }

    #[test]
    fn the_history_is_limited() {
        let read = |history: Value| history_limits(Some(&json!({ "history": history })));
        let limits = read(json!({ "maxAge": "48h", "maxEntries": 50, "maxSize": "100MB" }));
        let expected = HistoryLimits {
            records: 50,
            age: Duration::from_secs(48 * 3600),
            bytes: 100 << 20,
        };
        assert_eq!(limits.unwrap(), expected);
        assert_eq!(read(json!({})).unwrap(), HistoryLimits::default());
        for wrong in [
            json!({ "maxAge": "long" }),
            json!({ "maxSize": "much" }),
            json!({ "maxEntries": -1 }),
            json!({ "entries": 1 }),
        ] {
            assert!(read(wrong.clone()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn unknown_keys_are_refused() {
        let known = json!({ "gc": {}, "history": {}, "entitlements": {}, "steps": {} });
        check(Some(&known)).unwrap();
        check(None).unwrap();
        let error = check(Some(&json!({ "gcc": {} }))).unwrap_err();
        assert!(error.to_string().contains("\"gcc\""), "{error}");
        assert!(check(Some(&json!([]))).is_err());
    }
}
