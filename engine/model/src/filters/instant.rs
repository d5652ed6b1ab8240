//! Filters whose value is a point in time. `docker system prune` sends one value to containers, networks
//! and images, so all of them must read it alike.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use shoal_proto::error::Failure;
use shoal_proto::syntax::duration;
use shoal_proto::time::Timestamp;

use super::Filters;

impl Filters {
    /// Returns the time in the filter `name`; `None` if the filter is not set. The value is a date with
    /// an optional time and zone, a number of seconds since 1970, or a duration before `now`.
    ///
    /// # Errors
    /// The filter has several values, or its value has none of these forms.
    pub fn instant(&self, name: &str, now: Timestamp) -> Result<Option<Timestamp>, Failure> {
        let mut values = self.get(name);
        let Some(text) = values.next() else {
            return Ok(None);
        };
        if values.next().is_some() {
            return Err(Failure::invalid(format!(
                "more than one {name} filter specified"
            )));
        }

        // Shoal's own filter also takes days and weeks.
        let age = duration::with_days(text)
            .ok()
            .filter(|_| name == "unused-for");
        let days_ago = age.map(|age| i128::from(now.0) - i128::from(age));
        let Some(nanos) = nanos_since_1970(text, now).or(days_ago) else {
            return Err(Failure::invalid(format!(
                "failed to parse value as time or duration: {text:?}"
            )));
        };
        let limit = if nanos < 0 { i64::MIN } else { i64::MAX };
        Ok(Some(Timestamp(i64::try_from(nanos).unwrap_or(limit))))
    }
}

fn nanos_since_1970(text: &str, now: Timestamp) -> Option<i128> {
    if let Ok(seconds) = text.parse::<f64>() {
        return Some(SignedDuration::try_from_secs_f64(seconds).ok()?.as_nanos());
    }
    if let Ok(instant) = text.parse::<jiff::Timestamp>() {
        return Some(instant.as_nanosecond());
    }
    if let Some((date, zone)) = text.split_at_checked("2020-01-01".len())
        && let Ok(midnight) = format!("{date}T00:00{zone}").parse::<jiff::Timestamp>()
    {
        return Some(midnight.as_nanosecond());
    }
    // As in dockerd, a date without a zone is in the host's time zone.
    if let Ok(local) = text.parse::<DateTime>() {
        return Some(TimeZone::system().to_timestamp(local).ok()?.as_nanosecond());
    }

    // The library would read "1h ago" as a negative duration, which selects everything.
    if text.contains(char::is_whitespace) {
        return None;
    }
    Some(i128::from(now.0) - text.parse::<SignedDuration>().ok()?.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<Timestamp>, Failure> {
        let filters = Filters::default().with("until", text);
        filters.instant("until", Timestamp::from_seconds(100_000))
    }

    #[test]
    fn instants_are_read_in_all_forms() {
        for (text, seconds) in [
            ("1h30m", 94_600),
            ("1.5h", 94_600),
            ("2000ms", 99_998),
            ("1000", 1000),
            ("1970-01-01T00:00:10Z", 10),
            ("1970-01-01T02:01+02:00", 60),
            ("1970-01-01Z", 0),
            ("1970-01-01-02:00", 7200),
        ] {
            assert_eq!(read(text), Ok(Some(Timestamp::from_seconds(seconds))));
        }
        assert_eq!(
            read("2020-01-04").unwrap(),
            read("2020-01-04T00:00:00").unwrap()
        );
    }

    #[test]
    fn the_time_without_use_may_have_days() {
        let filters = Filters::default().with("unused-for", "1d");
        let since = filters.instant("unused-for", Timestamp::from_seconds(100_000));
        assert_eq!(since, Ok(Some(Timestamp::from_seconds(13_600))));
    }

    #[test]
    fn other_values_are_refused() {
        for text in ["", "h", "5d", "1h5", "inf", "yesterday", "1h ago"] {
            assert!(read(text).is_err(), "{text:?}");
        }
    }
}
