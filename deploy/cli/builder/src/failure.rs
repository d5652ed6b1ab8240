//! Explains why a build has failed.

use tonic::{Code, Status};

use crate::progress::{escape, source};

/// Returns the lines of the Dockerfile that have caused a failure, and the daemon's message below them.
pub fn explain(status: &Status) -> String {
    let code = match status.code() {
        Code::Unknown | Code::Ok => String::new(),
        Code::Cancelled => "Canceled: ".to_owned(),
        code => format!("{code:?}: "),
    };
    let text = format!(
        "{}ERROR: failed to build: failed to solve: {code}{}",
        source::of_error(status),
        status.message()
    );
    escape::whole_lines(text.as_bytes(), false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_shown_as_docker_does() {
        let text = explain(&Status::cancelled("context canceled"));
        assert_eq!(
            text,
            "ERROR: failed to build: failed to solve: Canceled: context canceled"
        );
        let text = explain(&Status::unknown("exit \x1b[2Jcode: 1"));
        assert_eq!(
            text,
            "ERROR: failed to build: failed to solve: exit code: 1"
        );
    }
}
