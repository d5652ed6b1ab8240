//! Which checks run: `# check=skip=…;error=true`, or the build argument `BUILDKIT_DOCKERFILE_CHECK`.

use shoal_proto::syntax::boolean;

use super::rules::Rule;
use crate::Error;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Settings {
    skipped: Rules,
    /// Rules to run though they are experimental.
    experimental: Rules,
    /// Whether a finding ends the build.
    pub is_error: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Rules {
    is_all: bool,
    names: Vec<String>,
}

impl Settings {
    /// Reads the directive of the file. The build argument replaces it.
    ///
    /// # Errors
    /// Fails if an option is unknown or malformed.
    pub fn new(directive: Option<&str>, argument: Option<&str>) -> Result<Self, Error> {
        let mut settings = Self::default();
        let text = argument.or(directive).unwrap_or_default();
        for option in text
            .split(';')
            .map(str::trim)
            .filter(|text| !text.is_empty())
        {
            let failure =
                |reason: String| Error::new(format!("failed to parse check options: {reason}"));
            let (name, value) = option
                .split_once('=')
                .ok_or_else(|| failure(format!("invalid check option {option:?}")))?;
            match name.trim() {
                "skip" => settings.skipped = Rules::new(value),
                "experimental" => settings.experimental = Rules::new(value),
                "error" => {
                    settings.is_error = boolean::parse(value.trim())
                        .ok_or_else(|| failure(format!("error={value:?} must be true or false")))?;
                }
                name => {
                    return Err(failure(format!(
                        "invalid check option {name:?}: the options are skip, experimental and error"
                    )));
                }
            }
        }
        Ok(settings)
    }

    pub(super) fn allows(&self, rule: &Rule) -> bool {
        !self.skipped.has(rule.name) && (!rule.is_experimental || self.experimental.has(rule.name))
    }
}

impl Rules {
    fn new(text: &str) -> Self {
        let names = text.split(',').map(|name| name.trim().to_owned());
        let names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
        Self {
            is_all: names == ["all"],
            names,
        }
    }

    fn has(&self, name: &str) -> bool {
        self.is_all || self.names.iter().any(|found| found == name)
    }
}
