//! Licences as SPDX names them.

/// A licence in a form that SPDX allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Licence {
    /// Expression of names on SPDX's list, such as `MIT OR Apache-2.0`.
    Known(String),
    /// Any other text, with a name for references to it.
    Other { id: String, text: String },
}

impl Licence {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.is_empty() {
            return None;
        }
        let is_valid = |expression: &str| spdx::Expression::parse(expression).is_ok();
        if is_valid(text) {
            return Some(Self::Known(text.to_owned()));
        }
        let repaired = spdx::Expression::canonicalize(text).ok().flatten();
        if let Some(repaired) = repaired.filter(|repaired| is_valid(repaired)) {
            return Some(Self::Known(repaired));
        }
        let mut id = String::from("LicenseRef-");
        id.extend(text.chars().take(64).map(|letter| {
            if letter.is_ascii_alphanumeric() || letter == '.' {
                letter
            } else {
                '-'
            }
        }));
        Some(Self::Other {
            id,
            text: text.to_owned(),
        })
    }

    /// Returns the text for the field `licenseDeclared`.
    pub(crate) fn declared(&self) -> &str {
        match self {
            Self::Known(expression) => expression,
            Self::Other { id, .. } => id,
        }
    }
}

/// Returns SPDX's name for the short name of a licence in Debian: `GPL-2+` is `GPL-2.0-or-later`.
pub(crate) fn of_debian(name: &str) -> String {
    let (base, is_later) = match name.strip_suffix('+') {
        Some(base) => (base, true),
        None => (name, false),
    };
    let version = base.rsplit_once('-').map_or("", |(_, version)| version);
    let is_gnu = ["GPL-", "LGPL-", "AGPL-", "GFDL-"]
        .iter()
        .any(|prefix| base.starts_with(prefix));
    if is_gnu && version.starts_with(|digit: char| digit.is_ascii_digit()) {
        let minor = if version.contains('.') { "" } else { ".0" };
        let ending = if is_later { "or-later" } else { "only" };
        return format!("{base}{minor}-{ending}");
    }
    match name {
        "Expat" => "MIT".to_owned(),
        "BSD-2-clause" => "BSD-2-Clause".to_owned(),
        "BSD-3-clause" => "BSD-3-Clause".to_owned(),
        "BSD-4-clause" => "BSD-4-Clause".to_owned(),
        "Apache-2" => "Apache-2.0".to_owned(),
        _ => name.to_owned(),
    }
}
