//! The filters of `docker buildx history ls`: `status==error,startedAt>24h`. A record must fit all parts of one
//! filter.

use regex::Regex;
use shoal_buildkit::control::BuildHistoryRecord;
use shoal_model::go_regex;
use shoal_proto::time::Timestamp;
use shoal_syntax::values;
use tonic::Code;

use crate::BuildError;

/// Part of a filter.
#[derive(Debug)]
enum Part {
    Number {
        field: Number,
        operator: &'static str,
        /// Nanoseconds, since 1970 or as a duration.
        value: i64,
    },
    Equal(Text, String),
    NotEqual(Text, String),
    Matches(Text, Regex),
    /// The record has a value for the field.
    Present(Text),
}

#[derive(Debug, Clone, Copy)]
enum Number {
    Started,
    Completed,
    Duration,
}

#[derive(Debug, Clone, Copy)]
enum Text {
    Ref,
    Status,
    Repository,
}

/// Filters of a request. A record must fit one of them.
#[derive(Debug)]
pub(super) struct Filters(Vec<Vec<Part>>);

impl Filters {
    pub(super) fn parse(filters: &[String], now: Timestamp) -> Result<Self, BuildError> {
        let parse = |filter: &String| {
            let parts = filter.split(',').filter(|part| !part.is_empty());
            parts.map(|part| parse_part(part, now)).collect()
        };
        filters
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(super) fn fit(&self, record: &BuildHistoryRecord) -> bool {
        let fits = |parts: &Vec<Part>| parts.iter().all(|part| part.fits(record));
        self.0.is_empty() || self.0.iter().any(fits)
    }
}

fn parse_part(part: &str, now: Timestamp) -> Result<Part, BuildError> {
    const OPERATORS: [&str; 7] = ["==", "!=", "~=", ">=", "<=", ">", "<"];
    let invalid = |why: &str| BuildError::invalid(format!("invalid filter {part:?}: {why}"));
    let found = OPERATORS
        .into_iter()
        .filter_map(|operator| Some((part.find(operator)?, operator)))
        .min_by_key(|(position, _)| *position);
    let (field, operator, value) = match found {
        Some((position, operator)) => {
            let value = &part[position + operator.len()..];
            (&part[..position], operator, value.trim_matches('"'))
        }
        None => (part, "", ""),
    };

    let number = match field {
        "startedAt" => Some(Number::Started),
        "completedAt" => Some(Number::Completed),
        "duration" => Some(Number::Duration),
        _ => None,
    };
    if let Some(field) = number {
        let value = parse_number(field, value, now)
            .ok_or_else(|| invalid("the value is neither a time nor a duration such as 24h"))?;
        if !operator.starts_with(['<', '>']) {
            return Err(invalid("use <, <=, > or >="));
        }
        return Ok(Part::Number {
            field,
            operator,
            value,
        });
    }
    let field = match field {
        "ref" => Text::Ref,
        "status" => Text::Status,
        "repository" => Text::Repository,
        _ => return Err(invalid("unknown field")),
    };
    let value = value.to_owned();
    match operator {
        "==" => Ok(Part::Equal(field, value)),
        "!=" => Ok(Part::NotEqual(field, value)),
        "" => Ok(Part::Present(field)),
        "~=" => Regex::new(&go_regex::translate(&value))
            .map(|regex| Part::Matches(field, regex))
            .map_err(|error| invalid(&error.to_string())),
        _ => Err(invalid("use ==, != or ~=")),
    }
}

/// Returns nanoseconds. A duration in place of a time counts back from now.
fn parse_number(field: Number, value: &str, now: Timestamp) -> Option<i64> {
    match (field, values::duration(value).ok()) {
        (Number::Duration, duration) => duration,
        (_, Some(duration)) => Some(now.0 - duration),
        (_, None) => Timestamp::parse(value).ok().map(|time| time.0),
    }
}

fn nanos(time: Option<prost_types::Timestamp>) -> i64 {
    time.map_or(0, |time| {
        time.seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(time.nanos.into())
    })
}

impl Part {
    fn fits(&self, record: &BuildHistoryRecord) -> bool {
        match self {
            Self::Number {
                field,
                operator,
                value,
            } => {
                let actual = field.of(record);
                match *operator {
                    ">=" => actual >= *value,
                    "<=" => actual <= *value,
                    ">" => actual > *value,
                    _ => actual < *value,
                }
            }
            Self::Equal(field, value) => field.of(record) == Some(value),
            Self::NotEqual(field, value) => field.of(record) != Some(value),
            Self::Matches(field, regex) => {
                field.of(record).is_some_and(|text| regex.is_match(text))
            }
            Self::Present(field) => field.of(record).is_some(),
        }
    }
}

impl Number {
    fn of(self, record: &BuildHistoryRecord) -> i64 {
        match self {
            Self::Started => nanos(record.created_at),
            Self::Completed => nanos(record.completed_at),
            Self::Duration if record.completed_at.is_none() => 0,
            Self::Duration => nanos(record.completed_at) - nanos(record.created_at),
        }
    }
}

impl Text {
    fn of(self, record: &BuildHistoryRecord) -> Option<&str> {
        let option = |name: &str| record.frontend_attrs.get(name).map(String::as_str);
        match self {
            Self::Ref => Some(&record.r#ref),
            Self::Status => Some(status(record)),
            Self::Repository => option("vcs:source").or_else(|| {
                let context = option("context")?;
                let repository = context.split('#').next()?;
                repository.contains("://").then_some(repository)
            }),
        }
    }
}

fn status(record: &BuildHistoryRecord) -> &'static str {
    match &record.error {
        _ if record.completed_at.is_none() => "running",
        None => "completed",
        Some(error) if error.code == Code::Cancelled as i32 => "canceled",
        Some(_) => "error",
    }
}
