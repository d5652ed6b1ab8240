//! Recognises variables of the environment that hold a password.

/// Ends of names. Only the end counts, so that `PASSWORD_FILE` and `TOKEN_TTL` pass.
const ENDINGS: [&str; 13] = [
    "PASSWORD",
    "PASSWD",
    "PASSPHRASE",
    "_PASS",
    "_PWD",
    "SECRET",
    "TOKEN",
    "APIKEY",
    "API_KEY",
    "ACCESS_KEY",
    "PRIVATE_KEY",
    "SECRET_KEY",
    "SECRET_KEY_BASE",
];
/// Values of switches such as `MYSQL_RANDOM_ROOT_PASSWORD`.
const SWITCHES: [&str; 9] = ["", "0", "1", "true", "false", "yes", "no", "on", "off"];

/// Returns the name in `NAME=value` if the value seems to be a password, or to contain one.
pub(super) fn name_if_password(variable: &str) -> Option<&str> {
    let (name, value) = variable.split_once('=')?;
    let is_switch = SWITCHES.iter().any(|word| value.eq_ignore_ascii_case(word));
    if is_switch || value.contains("/run/secrets/") || value.starts_with("{{") {
        return None;
    }

    let words = name.to_ascii_uppercase().replace(['.', '-'], "_");
    let is_named = ENDINGS.iter().any(|ending| words.ends_with(ending));
    (is_named || password_of_url(value).is_some_and(|text| !text.is_empty())).then_some(name)
}

fn password_of_url(value: &str) -> Option<&str> {
    let (_, rest) = value.split_once("://")?;
    let (login, _) = rest.split(['/', '?', ' ']).next()?.rsplit_once('@')?;
    Some(login.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_told_from_settings_about_them() {
        for variable in [
            "PGPASSWORD=a=b",
            "db.pass=x",
            "AWS_SECRET_ACCESS_KEY=x",
            "CACHE=redis://:x@cache/0",
        ] {
            assert_eq!(name_if_password(variable), variable.split('=').next());
        }

        for variable in [
            "PASSWORD",
            "PASSWORD=",
            "PASSWORD_FILE=/key",
            "TOKEN=/run/secrets/token",
            "ALLOW_EMPTY_PASSWORD=Yes",
            "PWD=/app",
            "BYPASS=cache",
            "DB=postgres://app@db:5432/a",
            "PAGE=http://web:80/@me",
        ] {
            assert_eq!(name_if_password(variable), None, "{variable}");
        }
    }
}
