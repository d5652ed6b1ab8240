//! Filters of the cache's entries, in the syntax of BuildKit: `type==regular,description~=apt`.

use std::time::Duration;

use regex::Regex;
use shoal_model::Filters;
use shoal_model::go_regex;
use shoal_proto::time::Timestamp;
use shoal_syntax::values;

use super::Usage;
use crate::BuildError;

/// Conditions that an entry must all meet. Several wanted values of one field are alternatives.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    text: String,
    conditions: Vec<Condition>,
}

impl std::fmt::Display for Filter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

#[derive(Debug, Clone)]
struct Condition {
    field: Field,
    test: Test,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    Id,
    Parents,
    Description,
    Type,
    InUse,
    Mutable,
    Immutable,
    Shared,
    Private,
}

#[derive(Debug, Clone)]
enum Test {
    /// The field is not empty.
    Present,
    Equals(String),
    Differs(String),
    Matches(Regex),
    Never,
}

impl Field {
    fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "id" => Self::Id,
            "parent" | "parents" => Self::Parents,
            "description" => Self::Description,
            "type" => Self::Type,
            "inuse" => Self::InUse,
            "mutable" => Self::Mutable,
            "immutable" => Self::Immutable,
            "shared" => Self::Shared,
            "private" => Self::Private,
            _ => return None,
        })
    }

    /// Returns the values of the field. Flags that are not set have none.
    fn values(self, usage: &Usage) -> Vec<&str> {
        let flag = |is_set: bool| if is_set { vec!["true"] } else { Vec::new() };
        match self {
            Self::Id => vec![&usage.id],
            Self::Parents => usage.parents.iter().map(String::as_str).collect(),
            Self::Description => vec![&usage.description],
            Self::Type => vec![&usage.kind],
            Self::InUse => flag(usage.is_in_use),
            Self::Mutable => flag(usage.is_mutable),
            Self::Immutable => flag(!usage.is_mutable),
            Self::Shared => flag(usage.is_shared),
            Self::Private => flag(!usage.is_shared),
        }
    }

    fn is_flag(self) -> bool {
        !matches!(
            self,
            Self::Id | Self::Parents | Self::Description | Self::Type
        )
    }
}

impl Condition {
    /// Entries have no labels: none fits if a label is wanted, and otherwise all do.
    fn of_label(is_wanted: bool) -> Self {
        Self {
            field: Field::Id,
            test: if is_wanted {
                Test::Never
            } else {
                Test::Present
            },
        }
    }

    fn parse(text: &str) -> Result<Self, BuildError> {
        let end = text.find(['=', '!', '~']).unwrap_or(text.len());
        let (name, rest) = text.split_at(end);
        if name.trim() == "label" {
            return Ok(Self::of_label(!rest.starts_with("!=")));
        }
        let field = Field::parse(name.trim())
            .ok_or_else(|| BuildError::invalid(format!("invalid filter {name:?}")))?;
        let value = |rest: &str| rest.trim().trim_matches('"').to_owned();
        let test = if rest.is_empty() {
            Test::Present
        } else if let Some(rest) = rest.strip_prefix("~=") {
            let pattern = Regex::new(&go_regex::translate(&value(rest))).map_err(|error| {
                BuildError::invalid(format!("invalid filter {text:?}: {error}"))
            })?;
            Test::Matches(pattern)
        } else if let Some(rest) = rest.strip_prefix("!=") {
            Test::Differs(value(rest))
        } else if let Some(rest) = rest.strip_prefix("==").or_else(|| rest.strip_prefix('=')) {
            Test::Equals(value(rest))
        } else {
            return Err(BuildError::invalid(format!("invalid filter {text:?}")));
        };
        Ok(Self { field, test })
    }

    fn fits(&self, usage: &Usage) -> bool {
        let values = self.field.values(usage);
        let equals = |wanted: &String| match (self.field.is_flag(), wanted.as_str()) {
            (true, "false" | "0") => values.is_empty(),
            (true, _) => !values.is_empty(),
            (false, wanted) => values.contains(&wanted),
        };
        match &self.test {
            Test::Present => !values.is_empty(),
            Test::Equals(wanted) => equals(wanted),
            Test::Differs(wanted) => !equals(wanted),
            Test::Never => false,
            Test::Matches(pattern) => values.iter().any(|value| pattern.is_match(value)),
        }
    }
}

impl Filter {
    /// Parses conditions with commas between them.
    ///
    /// # Errors
    /// Fails if a field is unknown or a pattern is invalid.
    pub fn parse(text: &str) -> Result<Self, BuildError> {
        let parts = text.split(',').filter(|part| !part.trim().is_empty());
        Ok(Self {
            text: text.to_owned(),
            conditions: parts.map(Condition::parse).collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn fits(&self, usage: &Usage) -> bool {
        self.conditions.iter().all(|condition| {
            let is_alternative = |other: &&Condition| {
                matches!(
                    (&condition.test, &other.test),
                    (Test::Equals(_), Test::Equals(_))
                ) && other.field == condition.field
            };
            condition.fits(usage)
                || self
                    .conditions
                    .iter()
                    .filter(is_alternative)
                    .any(|other| other.fits(usage))
        })
    }
}

/// Parses the value of the filter `until`.
///
/// # Errors
/// Fails if the text is no duration.
pub fn parse_age(text: &str) -> Result<Duration, BuildError> {
    let nanos = values::duration(text)
        .ok()
        .and_then(|nanos| u64::try_from(nanos).ok());
    nanos.map(Duration::from_nanos).ok_or_else(|| {
        let text = format!("invalid filter until={text}: it needs a duration such as 24h");
        BuildError::invalid(text)
    })
}

/// Reads the filters of `POST /build/prune`. Returns the time for which an entry must not have been used, too.
///
/// # Errors
/// Fails if a filter is unknown, or has several values.
pub fn from_api(filters: &Filters, now: Timestamp) -> Result<(Filter, Duration), BuildError> {
    const FIELDS: [&str; 7] = [
        "id",
        "parent",
        "type",
        "description",
        "inuse",
        "shared",
        "private",
    ];
    // `docker system prune` sends the filters of all kinds of objects.
    let others = ["until", "unused-for", "label", "label!"];
    filters.check(&[&FIELDS[..], &others].concat())?;
    if filters.contains("until") && filters.contains("unused-for") {
        let text = "the filters until and unused-for mean the same: use one of them";
        return Err(BuildError::invalid(text));
    }
    let single = |name: &str| {
        let mut values = filters.get(name);
        let value = values.next().unwrap_or_default().to_owned();
        match values.next() {
            Some(_) => Err(BuildError::invalid(format!(
                "the filter {name:?} has more than one value"
            ))),
            None => Ok(value),
        }
    };
    let until = filters
        .instant("until", now)?
        .or(filters.instant("unused-for", now)?);
    let age = until.map_or(Duration::ZERO, |time| now.since(time));
    let mut conditions = Vec::new();
    if filters.contains("label") {
        conditions.push(Condition::of_label(true));
    }
    for name in FIELDS.iter().filter(|name| filters.contains(name)) {
        let operator = if *name == "id" { "~=" } else { "==" };
        let value = single(name)?;
        let text = if value.is_empty() {
            (*name).to_owned()
        } else {
            format!("{name}{operator}{value}")
        };
        conditions.push(Condition::parse(&text)?);
    }
    let filter = Filter {
        text: String::new(),
        conditions,
    };
    Ok((filter, age))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::prune::tests::usage;

    const NOW: Timestamp = Timestamp::from_seconds(1_000_000);

    #[test]
    fn ages_can_be_times() {
        let parse = |text: &str| from_api(&Filters::default().with("until", text), NOW);
        for (text, seconds) in [
            ("2h", 7200),
            ("999990", 10),
            ("1970-01-12", 49_600),
            ("1970-01-12T13:46:35", 5),
            ("1970-01-12T13:46:35Z", 5),
        ] {
            assert_eq!(
                parse(text).unwrap().1,
                Duration::from_secs(seconds),
                "{text}"
            );
        }
        assert!(parse("soon").is_err());
    }

    #[test]
    fn conditions_are_read_as_buildkit_reads_them() {
        let entry = Usage {
            kind: "exec.cachemount".to_owned(),
            description: "cached mount /root/.cache".to_owned(),
            parents: vec!["p1".to_owned(), "p2".to_owned()],
            is_shared: true,
            ..usage("abc", 1, 1)
        };
        for (text, fits) in [
            ("", true),
            ("id==abc", true),
            ("id~=^ab", true),
            ("id==ab", false),
            ("type==exec.cachemount,description~=/root", true),
            ("type==regular", false),
            ("type==regular,type=exec.cachemount", true),
            ("type==regular,type==source.local", false),
            ("type!=regular", true),
            ("parents==p2", true),
            ("shared", true),
            ("shared==true", true),
            ("private", false),
            ("inuse==false", true),
            ("mutable", false),
        ] {
            assert_eq!(Filter::parse(text).unwrap().fits(&entry), fits, "{text}");
        }
        assert!(Filter::parse("size==1").is_err());
        assert!(Filter::parse("id~=(").is_err());
    }

    #[test]
    fn filters_of_the_api_are_read() {
        let filters = Filters::default().with("unused-for", "2h").with("id", "ab");
        let (filter, age) = from_api(&filters, NOW).unwrap();
        assert_eq!(age, Duration::from_secs(7200));
        assert!(filter.fits(&usage("abc", 1, 1)) && !filter.fits(&usage("xyz", 1, 1)));
        let (labelled, _) = from_api(&Filters::default().with("label", "x"), NOW).unwrap();
        assert!(!labelled.fits(&usage("abc", 1, 1)));
        // buildx sends its filters as text.
        for (text, fits) in [("label==a=b", false), ("label!=a=b", true)] {
            assert_eq!(Filter::parse(text).unwrap().fits(&usage("abc", 1, 1)), fits);
        }
        for wrong in [
            Filters::default().with("name", "x"),
            Filters::default().with("until", "soon"),
            Filters::default()
                .with("until", "1h")
                .with("unused-for", "1h"),
            Filters::default().with("id", "a").with("id", "b"),
        ] {
            assert!(from_api(&wrong, NOW).is_err(), "{wrong:?}");
        }
    }
}
