//! Changes of permission bits, as `--chmod` has them.

use shoal_buildkit::pb;

use crate::BuildError;

/// New permission bits for copied files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Mode {
    Number(u32),
    /// Changes such as `u=rwX,go=rX`, as the program chmod has them.
    Changes(Vec<Change>),
}

/// One operation for some kinds of users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Change {
    /// Bits that belong to the users.
    users: u32,
    operator: char,
    rights: String,
}

/// Bits for all users.
const READ: u32 = 0o444;
const WRITE: u32 = 0o222;
const EXECUTE: u32 = 0o111;

impl Mode {
    /// Reads the mode of a copy. Returns `None` if the files keep their modes.
    pub(super) fn of(copy: &pb::FileActionCopy) -> Result<Option<Self>, BuildError> {
        if copy.mode_str.is_empty() {
            let number = u32::try_from(copy.mode).ok();
            return Ok(number.map(|number| Self::Number(number & 0o7777)));
        }
        Self::parse(&copy.mode_str).map(Some)
    }

    pub(super) fn parse(text: &str) -> Result<Self, BuildError> {
        let invalid = || {
            BuildError::invalid(format!(
                "invalid mode {text:?}: it must be a number such as 755, or changes such as u+x"
            ))
        };
        if text.starts_with(|letter: char| letter.is_ascii_digit()) {
            let number = u32::from_str_radix(text, 8).map_err(|_| invalid())?;
            return Some(Self::Number(number))
                .filter(|_| number <= 0o7777)
                .ok_or_else(invalid);
        }
        let mut changes = Vec::new();
        for part in text.split(',') {
            let start = part.find(['+', '-', '=']).ok_or_else(invalid)?;
            let (who, mut rest) = part.split_at(start);
            let mut users = 0;
            for letter in who.chars() {
                users |= match letter {
                    'u' => 0o4700,
                    'g' => 0o2070,
                    'o' => 0o1007,
                    'a' => 0o7777,
                    _ => return Err(invalid()),
                };
            }
            if users == 0 {
                users = 0o7777;
            }
            while let Some(operator) = rest.chars().next() {
                let after = &rest[1..];
                let end = after.find(['+', '-', '=']).unwrap_or(after.len());
                let rights = &after[..end];
                let copies = ["u", "g", "o"].contains(&rights);
                if !copies && !rights.chars().all(|right| "rwxXst".contains(right)) {
                    return Err(invalid());
                }
                changes.push(Change {
                    users,
                    operator,
                    rights: rights.to_owned(),
                });
                rest = &after[end..];
            }
        }
        Ok(Self::Changes(changes))
    }

    pub(super) fn apply(&self, mode: u32, is_dir: bool) -> u32 {
        match self {
            Self::Number(number) => *number,
            Self::Changes(changes) => changes
                .iter()
                .fold(mode, |mode, change| change.apply(mode, is_dir)),
        }
    }
}

impl Change {
    fn apply(&self, mode: u32, is_dir: bool) -> u32 {
        let repeated = |bits: u32| bits << 6 | bits << 3 | bits;
        let bits = match self.rights.as_str() {
            "u" => repeated(mode >> 6 & 7),
            "g" => repeated(mode >> 3 & 7),
            "o" => repeated(mode & 7),
            rights => rights.chars().fold(0, |bits, right| {
                bits | match right {
                    'r' => READ,
                    'w' => WRITE,
                    'x' => EXECUTE,
                    'X' if is_dir || mode & EXECUTE != 0 => EXECUTE,
                    's' => 0o6000,
                    't' => 0o1000,
                    _ => 0,
                }
            }),
        };
        let bits = bits & self.users;
        match self.operator {
            '+' => mode | bits,
            '-' => mode & !bits,
            // As with the program chmod, a folder keeps its setuid and setgid bits.
            _ => {
                let kept = if is_dir { 0o7000 } else { 0o1000 };
                mode & !(self.users & !kept) | bits
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_apply_as_those_of_chmod() {
        // The results are those of dockerd 28.5.
        for (text, mode, is_dir, expected) in [
            ("u=rwX,go=rX", 0o1777, true, 0o1755),
            ("u=rwX,go=rX", 0o4755, false, 0o755),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u+s,g-w,o=u", 0o644, false, 0o4646),
            ("+x", 0o644, false, 0o755),
            ("a=r,u+w", 0o644, false, 0o644),
            ("640", 0o777, true, 0o640),
            ("u+x-w", 0o644, false, 0o544),
            ("g=u", 0o640, false, 0o660),
            ("o+t", 0o755, true, 0o1755),
            ("a-rwx", 0o777, false, 0),
        ] {
            let changed = Mode::parse(text).unwrap().apply(mode, is_dir);
            assert_eq!(changed, expected, "{text} {mode:o}: {changed:o}");
        }
        for text in ["", "u", "x+r", "u+q", "99", "77777", "u+x,", "u=ug"] {
            assert!(Mode::parse(text).is_err(), "{text}");
        }
    }
}
