//! Parts of the commands that cure findings.

use std::path::Path;

pub(crate) const START: &str = "systemctl start shoal";
pub(crate) const RESTART: &str = "systemctl restart shoal";
pub(crate) const READ_LOG: &str = "journalctl -u shoal -n 50";
pub(crate) const INSTALL_RELEASE: &str = "apt install ./shoal_VERSION.deb";

/// Quotes a text as one word. The word has only printable ASCII, so it survives a copy from the terminal.
pub(crate) fn quote(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,".contains(&byte);
    let escaped = text.as_bytes().escape_ascii().to_string();

    if !text.is_empty() && text.bytes().all(is_plain) {
        escaped
    } else if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        // A shell without `$'…'` would end the word at `\'`.
        format!("$'{}'", escaped.replace(r"\'", r"\x27"))
    }
}

pub(crate) fn quote_path(path: &Path) -> String {
    quote(&path.to_string_lossy())
}

/// Names the program that holds a file or a port such as `80/tcp`, and asks whether to stop it.
pub(crate) fn stop_holder(address: &str) -> String {
    format!("fuser -v -k -i -TERM {}", quote(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the shell is the oracle")]
    fn a_shell_reads_the_text_back() {
        for text in [
            "",
            "/a/b",
            "a b",
            "it's $(echo x) `echo y` *",
            "\\'\n\u{1b}[2J\"ä1",
        ] {
            let word = quote(text);
            assert!(!word.contains(char::is_control), "{word}");

            let script = format!("printf '<%s>' {word}");
            let output = std::process::Command::new("bash")
                .args(["-c", &script])
                .output();
            assert_eq!(output.unwrap().stdout, format!("<{text}>").as_bytes());
        }
    }
}
