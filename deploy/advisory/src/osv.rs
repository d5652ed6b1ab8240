//! Reads a record of the OSV schema (<https://ossf.github.io/osv-schema/>). Any optional member may be `null`.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_proto::spec::vulnerability::Severity;
use shoal_proto::time::{InvalidTimestamp, Timestamp};

use crate::advisory::{Advisory, Affected, Head, Revision};
use crate::ecosystem::Scope;
use crate::range::{Event, Versions};

const NAME_LIMIT_BYTES: usize = 1024;
const SUMMARY_LIMIT_CHARS: usize = 200;

#[derive(Deserialize)]
struct Record {
    id: String,
    modified: String,
    withdrawn: Option<String>,
    aliases: Option<Vec<String>>,
    upstream: Option<Vec<String>>,
    summary: Option<String>,
    details: Option<String>,
    severity: Option<Vec<Score>>,
    affected: Option<Vec<Entry>>,
    database_specific: Option<Specific>,
}

#[derive(Deserialize)]
struct Entry {
    package: Option<Package>,
    ranges: Option<Vec<Range>>,
    versions: Option<Vec<String>>,
    severity: Option<Vec<Score>>,
    ecosystem_specific: Option<Specific>,
}

#[derive(Deserialize)]
struct Package {
    ecosystem: String,
    name: String,
}

#[derive(Deserialize)]
struct Range {
    r#type: String,
    events: Vec<Event>,
}

/// A vector of CVSS, or Ubuntu's word.
#[derive(Deserialize)]
struct Score {
    score: String,
}

/// Members whose types each database may choose.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Specific {
    severity: Value,
    urgency: Value,
    ubuntu_priority: Value,
}

/// The members that identify an invalid record.
#[derive(Default, Deserialize)]
struct Outline {
    id: String,
    #[serde(default)]
    modified: Value,
    #[serde(default)]
    withdrawn: Value,
}

/// Keeps only the packages of supported ecosystems.
pub(crate) fn parse(bytes: &[u8], now: Timestamp) -> Result<Advisory, String> {
    let text = shoal_proto::syntax::text::decode(bytes).map_err(|error| error.to_string())?;
    if !text.trim_start().starts_with('{') {
        return Err("expected one JSON object".to_owned());
    }
    let record: Record = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    check_name(&record.id)?;

    let mut head = record.head(now)?;
    let priority = highest(record.severity.as_deref(), of_word);
    let mut affected = Vec::new();
    for entry in record.affected.into_iter().flatten() {
        affected.extend(entry.reduce(priority)?);
    }

    head.scopes = affected.iter().map(|one| one.scope.clone()).collect();
    if record.withdrawn.as_deref().is_some_and(is_set) {
        head.severity = None;
        affected.clear();
    }
    Ok(Advisory { head, affected })
}

/// Returns a record that gives each package of an invalid one a gap; `None` if not even the id is readable.
pub(crate) fn stand_in(bytes: &[u8], now: Timestamp) -> Option<Advisory> {
    let text = shoal_proto::syntax::text::decode_unchecked(bytes);
    let outline = match serde_json::from_str(&text) {
        Ok(outline) => outline,
        Err(_) => Outline {
            id: members(&text, "\"id\"").next()?,
            ..Outline::default()
        },
    };
    check_name(&outline.id).ok()?;

    let mut seen = std::collections::BTreeSet::new();
    let packages = members::<Package>(&text, "\"package\"")
        .filter(|one| seen.insert((one.ecosystem.clone(), one.name.clone())));
    let mut affected = Vec::from_iter(packages.filter_map(|one| unknown_versions(&one)));
    let modified = outline.modified.as_str().unwrap_or_default();
    let head = Head {
        id: outline.id,
        revision: Revision {
            removals: 0,
            modified: parse_time(modified).unwrap_or(Timestamp::ZERO),
            imported: now,
        },
        scopes: affected.iter().map(|one| one.scope.clone()).collect(),
        ..Head::default()
    };

    if outline.withdrawn.as_str().is_some_and(is_set) {
        affected.clear();
    }
    Some(Advisory { head, affected })
}

/// Returns the short values that follow a quoted key anywhere in a text, whose structure may be wrong or cut off.
fn members<T: DeserializeOwned>(text: &str, key: &str) -> impl Iterator<Item = T> {
    const LONGEST_BYTES: usize = 4096;

    text.split(key).skip(1).filter_map(|rest| {
        let value = rest.trim_start().strip_prefix(':')?.as_bytes();
        let value = &value[..value.len().min(LONGEST_BYTES)];
        T::deserialize(&mut serde_json::Deserializer::from_slice(value)).ok()
    })
}

fn unknown_versions(package: &Package) -> Option<Affected> {
    let scope = Scope::of_record(&package.ecosystem)?;
    check_name(&package.ecosystem).ok()?;
    check_name(&package.name).ok()?;

    Some(Affected {
        package: scope.ecosystem.normalize(&package.name),
        scope,
        versions: Versions::unknown(),
        severity: None,
        urgency: None,
        needs_ubuntu_pro: false,
    })
}

impl Record {
    fn head(&self, now: Timestamp) -> Result<Head, String> {
        let modified = parse_time(&self.modified);
        let revision = Revision {
            removals: 0,
            modified: modified.map_err(|error| format!("modified: {error}"))?,
            imported: now,
        };

        let texts = self.summary.iter().chain(&self.details);
        let line = texts.flat_map(|text| text.trim().lines()).next();
        let summary = line.unwrap_or_default().chars().take(SUMMARY_LIMIT_CHARS);
        let aliases = self.aliases.iter().chain(&self.upstream).flatten();

        Ok(Head {
            id: self.id.clone(),
            revision,
            aliases: aliases.cloned().collect(),
            summary: summary.collect(),
            severity: self.rating(),
            ..Head::default()
        })
    }

    fn rating(&self) -> Option<Severity> {
        // OpenSSF's records of malicious packages have no rating.
        let malware = self.id.starts_with("MAL-").then_some(Severity::Critical);
        let word = self.database_specific.as_ref().and_then(Specific::rating);
        word.or_else(|| highest(self.severity.as_deref(), of_vector))
            .or(malware)
    }
}

impl Entry {
    /// `priority` is the distribution's rating of the whole record.
    fn reduce(self, priority: Option<Severity>) -> Result<Option<Affected>, String> {
        let Some(package) = self.package else {
            return Ok(None);
        };
        let Some(scope) = Scope::of_record(&package.ecosystem) else {
            return Ok(None);
        };
        check_name(&package.ecosystem)?;
        check_name(&package.name)?;

        let ranges = self.ranges.into_iter().flatten();
        let ranges = ranges.filter(|range| range.r#type != "GIT");
        let ranges = Vec::from_iter(ranges.map(|range| range.events));
        let is_start = |event: &Event| matches!(event, Event::Introduced(_));
        if !ranges.iter().all(|events| events.iter().any(is_start)) {
            return Err(format!(
                "a range of {} lacks the event `introduced`",
                package.name
            ));
        }

        let specific = self.ecosystem_specific.unwrap_or_default();
        let urgency = specific
            .urgency
            .as_str()
            .filter(|word| *word != "not yet assigned");
        let scores = self.severity.as_deref();
        let word = specific.rating().or(highest(scores, of_word)).or(priority);

        Ok(Some(Affected {
            package: scope.ecosystem.normalize(&package.name),
            versions: Versions::new(scope.ecosystem, ranges, self.versions.unwrap_or_default()),
            scope,
            severity: word.or_else(|| highest(scores, of_vector)),
            urgency: urgency.map(str::to_owned),
            needs_ubuntu_pro: package.ecosystem.starts_with("Ubuntu:Pro:"),
        }))
    }
}

impl Specific {
    fn rating(&self) -> Option<Severity> {
        let words = [&self.urgency, &self.ubuntu_priority, &self.severity];
        words
            .into_iter()
            .filter_map(Value::as_str)
            .find_map(of_word)
    }
}

/// Returns whether a member names a time. Programs in Go write the year 1 for a time that is not set.
fn is_set(time: &str) -> bool {
    !time.is_empty() && !time.starts_with("0001-")
}

fn parse_time(text: &str) -> Result<Timestamp, InvalidTimestamp> {
    if is_set(text) {
        Timestamp::parse(text)
    } else {
        Ok(Timestamp::ZERO)
    }
}

/// Names become parts of the database's keys.
fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_LIMIT_BYTES || name.contains('\0') {
        return Err(format!(
            "ids and names need 1 to {NAME_LIMIT_BYTES} bytes, without NUL"
        ));
    }
    Ok(())
}

fn highest(scores: Option<&[Score]>, read: fn(&str) -> Option<Severity>) -> Option<Severity> {
    scores?.iter().filter_map(|one| read(&one.score)).max()
}

fn of_word(word: &str) -> Option<Severity> {
    // Debian appends stars to an urgency that it has derived from another database.
    match word.trim_end_matches('*').to_lowercase().as_str() {
        "unimportant" | "none" => Some(Severity::Negligible),
        "moderate" => Some(Severity::Medium),
        "important" => Some(Severity::High),
        "unknown" => None,
        other => other.parse().ok(),
    }
}

fn of_vector(vector: &str) -> Option<Severity> {
    of_word(vector.parse::<cvss::Cvss>().ok()?.severity().as_str())
}
