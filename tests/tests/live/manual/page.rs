//! Reads the steps of a tutorial from its Markdown.
//!
//! Each `sh` block is a step. Its first line names the hosts, as in `# on m1` or `# on w1 and w2`.
//! The line ends with [`FAILS`] if the step must exit with status 1, or with [`REPEAT`] to declare
//! the step a query. A `text` block shows the output of the step before it. Other blocks are
//! refused, so that no command escapes the test.

use anyhow::{Context, bail, ensure};

const FAILS: &str = " (fails)";
const REPEAT: &str = " (repeat if needed)";

#[derive(Debug)]
pub(super) struct Step {
    /// Number of the page's line at which the block opens.
    pub(super) line: usize,
    pub(super) hosts: Vec<String>,
    pub(super) commands: String,
    pub(super) fails: bool,
    /// Whether all commands leave the cluster unchanged, so that they can be repeated.
    pub(super) is_query: bool,
    /// `None` if the page shows no output.
    pub(super) output: Option<String>,
}

impl Step {
    fn parse(line: usize, block: &str) -> Option<Self> {
        let (header, commands) = block.strip_prefix("# on ")?.split_once('\n')?;
        let hosts = header.trim_end_matches(FAILS).trim_end_matches(REPEAT);
        Some(Self {
            line,
            hosts: hosts.split(" and ").map(str::to_owned).collect(),
            commands: commands.to_owned(),
            fails: header.ends_with(FAILS),
            is_query: header.ends_with(REPEAT) || commands.lines().all(is_query),
            output: None,
        })
    }
}

fn is_query(command: &str) -> bool {
    let words: Vec<&str> = command.split_whitespace().collect();
    matches!(
        words[..],
        ["curl", ..] | ["shoal", _, "ls" | "ps" | "logs" | "inspect", ..]
    )
}

pub(super) fn parse(page: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut lines = page.lines().zip(1..);
    while let Some((text, line)) = lines.next() {
        let Some(language) = text.trim_start().strip_prefix("```") else {
            continue;
        };
        let body = lines
            .by_ref()
            .map(|(text, _)| text)
            .take_while(|text| text.trim() != "```");
        let block = body.collect::<Vec<_>>().join("\n");

        match (language, steps.last_mut()) {
            ("sh", _) => {
                let step = Step::parse(line, &block);
                steps.push(step.with_context(|| format!("line {line}: expected `# on HOST`"))?);
            }
            ("text", Some(step)) if step.output.is_none() => step.output = Some(block),
            _ => bail!("line {line}: the block is neither a step nor its output"),
        }
    }
    ensure!(!steps.is_empty(), "the page has no steps");
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_hosts_commands_and_output() {
        let page = "Run:\n```sh\n# on w1 and w2\na\nb\n```\n```sh\n# on m1 (fails)\nc\n```\n\
                    It prints:\n```text\nno\n```\n";
        let [first, second] = parse(page).unwrap().try_into().unwrap();

        assert_eq!(first.hosts, ["w1", "w2"]);
        assert_eq!(first.commands, "a\nb");
        assert!(!first.fails && first.output.is_none());
        assert_eq!(second.line, 7);
        assert_eq!(second.hosts, ["m1"]);
        assert_eq!(second.output.unwrap(), "no");
        assert!(second.fails);
    }

    #[test]
    fn blocks_that_would_not_be_tested_are_refused() {
        let step = "```sh\n# on m1\na\n```\n```text\nb\n```\n";
        for block in [
            "```sh\na\n```",
            "```bash\n# on m1\na\n```",
            "```text\nc\n```",
        ] {
            assert!(parse(&format!("{step}{block}")).is_err(), "{block}");
        }
        assert!(parse("Only prose.").is_err());
    }

    #[test]
    fn a_step_with_a_change_is_no_query() {
        let step = |block| Step::parse(1, block).unwrap();
        assert!(step("# on m1\nshoal node ls\ncurl m1").is_query);
        assert!(!step("# on m1\nshoal node rm w1\nshoal node ls").is_query);
    }

    #[test]
    fn a_page_can_declare_a_query() {
        let step = Step::parse(1, "# on m1 (repeat if needed)\n./look").unwrap();
        assert_eq!(step.hosts, ["m1"]);
        assert!(step.is_query && !step.fails);
    }
}
