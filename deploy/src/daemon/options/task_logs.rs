//! The options `log-budget` and `log-retention`.

use std::time::Duration;

use anyhow::{Context, anyhow};
use shoal_engine::options::{LogBudget, TaskLogOptions};
use shoal_proto::syntax::{duration, size};

pub(super) fn read(
    budget: Option<&str>,
    retention: Option<&str>,
) -> anyhow::Result<TaskLogOptions> {
    let mut options = TaskLogOptions::default();
    if let Some(text) = budget {
        let bytes = size::bytes(text).filter(|bytes| *bytes >= 1 << 20);
        let budget = (text == "off").then_some(LogBudget::Off);
        options.budget = budget.or(bytes.map(LogBudget::Bytes)).with_context(|| {
            format!("invalid log-budget {text:?}: use a size from 1MB, such as 10GB, or off")
        })?;
    }
    options.retention = match retention {
        None => options.retention,
        Some("0" | "off") => Duration::ZERO,
        Some(text) => duration::positive(text).map_err(|reason| {
            anyhow!("invalid log-retention: {reason}: use a time such as 30d, or 0")
        })?,
    };
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_limits_can_be_changed_or_turned_off() {
        let given = read(Some("2GB"), Some("1d12h")).unwrap();
        assert_eq!(given.budget, LogBudget::Bytes(2 << 30));
        assert_eq!(given.retention, Duration::from_secs(36 * 3600));

        let off = read(Some("off"), Some("0")).unwrap();
        assert_eq!(
            (off.budget, off.retention),
            (LogBudget::Off, Duration::ZERO)
        );
    }

    #[test]
    fn an_error_names_the_option() {
        for budget in ["", "0", "10", "5%", "-1GB"] {
            let error = read(Some(budget), None).unwrap_err().to_string();
            assert!(error.starts_with("invalid log-budget"), "{error}");
        }
        for retention in ["7", "-1d", "week"] {
            let error = read(None, Some(retention)).unwrap_err().to_string();
            assert!(error.starts_with("invalid log-retention"), "{error}");
        }
    }
}
