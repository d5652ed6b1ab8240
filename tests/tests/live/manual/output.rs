//! Compares the output that a page shows with the real output.
//!
//! Both must have the same lines, in any order and with any spacing. If the page has a line `…`,
//! the real output may have more lines. Within a line, `…` stands for any text. IDs, tokens, ages,
//! and the slot and node of a task differ from run to run, and are not compared.

use anyhow::{Context, ensure};

use super::HOSTS;

const OMISSION: &str = "…";

pub(super) fn compare(shown: &str, real: &str) -> anyhow::Result<()> {
    let shown = masked_lines(shown);
    let mut unmatched = masked_lines(real);
    for line in shown.iter().filter(|line| *line != OMISSION) {
        let index = unmatched.iter().position(|real| matches(line, real));
        unmatched.remove(index.with_context(|| format!("the output lacks {line:?}"))?);
    }

    let is_excerpt = shown.iter().any(|line| line == OMISSION);
    ensure!(
        is_excerpt || unmatched.is_empty(),
        "the page lacks {unmatched:?}"
    );
    Ok(())
}

fn matches(shown: &str, real: &str) -> bool {
    let Some((start, rest)) = shown.split_once(OMISSION) else {
        return shown == real;
    };
    let Some(real) = real.strip_prefix(start) else {
        return false;
    };
    (0..=real.len())
        .filter_map(|omitted| real.get(omitted..))
        .any(|end| matches(rest, end))
}

pub(super) fn is_token(word: &str) -> bool {
    word.starts_with("SWMTKN-")
}

fn masked_lines(text: &str) -> Vec<String> {
    text.lines()
        .map(mask_line)
        .filter(|line| !line.is_empty())
        .collect()
}

fn mask_line(line: &str) -> String {
    let line = mask_age(line);
    let words: Vec<&str> = line
        .split(|letter: char| letter.is_whitespace() || "()@".contains(letter))
        .filter(|word| !word.is_empty())
        .collect();
    let names_task = words.iter().any(|word| service_of_task(word).is_some());
    let masked: Vec<&str> = words
        .iter()
        .map(|word| mask_word(word, names_task))
        .collect();
    masked.join(" ")
}

/// Shortens a column such as `Running 5 seconds ago` to its first word.
fn mask_age(line: &str) -> String {
    let mut columns = Vec::new();
    for column in line.split("  ").map(str::trim) {
        columns.push(match column.split_once(' ') {
            Some((state, age)) if age.ends_with(" ago") => state,
            _ => column,
        });
    }
    columns.join(" ")
}

fn mask_word(word: &str, line_names_task: bool) -> &str {
    if is_token(word) {
        "TOKEN"
    } else if is_id(word) {
        "ID"
    } else if line_names_task && HOSTS.iter().any(|(host, _)| *host == word) {
        "NODE"
    } else {
        service_of_task(word).unwrap_or(word)
    }
}

/// Returns whether a word looks like a short or a full ID. An ID need not contain a digit.
fn is_id(word: &str) -> bool {
    matches!(word.len(), 12 | 25)
        && word
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z'))
}

/// Returns `web` for the name of a task, such as `web.1` or `web.1.ID`.
fn service_of_task(word: &str) -> Option<&str> {
    let (service, slot) = word.split_once('.')?;
    (service.chars().all(char::is_alphabetic) && slot.starts_with(char::is_numeric))
        .then_some(service)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TASK: &str = "k2x0c1m9q7ab  web.1  busybox:1.36  w1  Running 5 seconds ago";

    #[test]
    fn values_that_vary_are_ignored() {
        let real = "abcdefghijkl   web.3   busybox:1.36   m1   Running about a minute ago   ";
        compare(TASK, real).unwrap();
        compare("--token SWMTKN-1-…\nb", "b\n\n--token SWMTKN-1-a-b").unwrap();
    }

    #[test]
    fn other_values_are_compared() {
        for (old, new) in [("web", "db"), ("1.36", "1.37"), ("Running", "Failed")] {
            assert!(compare(TASK, &TASK.replace(old, new)).is_err(), "{new}");
        }
        assert!(compare("w1 Down", "w2 Down").is_err());
    }

    #[test]
    fn a_line_may_omit_text() {
        let shown = "took … s for sha256:…";
        compare(shown, "took 1.5 s for sha256:ab").unwrap();
        for real in ["it took 1 s for sha256:ab", "took 1 ms for sha256:ab", ""] {
            assert!(compare(shown, real).is_err(), "{real}");
        }
        assert!(compare("… holds", "it holds not").is_err());
    }

    #[test]
    fn only_an_excerpt_may_omit_lines() {
        assert!(compare("…\nb", "a\nb").is_ok());
        assert!(compare("b", "a\nb").is_err());
        assert!(compare("…\nb\nb", "a\nb").is_err());
    }
}
