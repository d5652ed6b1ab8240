//! Checks that the relative links of the documentation lead to files and headings that exist.

use std::fs::read_to_string;
use std::path::Path;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns the lines outside of code blocks.
fn prose(page: &str) -> Vec<&str> {
    let lines: Vec<&str> = page.lines().collect();
    let parts = lines.split(|line| line.trim_start().starts_with("```"));
    parts.step_by(2).flatten().copied().collect()
}

/// Returns the targets of the inline links and images, except those on other sites.
fn relative_links(page: &str) -> Vec<String> {
    let without_code: String = prose(page).join("\n").split('`').step_by(2).collect();
    without_code
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|target| !target.contains(':'))
        .map(str::to_owned)
        .collect()
}

/// Returns the anchors of the headings, as GitHub names them.
fn anchors(page: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for heading in prose(page).iter().filter(|line| line.starts_with('#')) {
        let mut name = heading
            .trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-");
        name.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));

        let numbered = (1..).map(|number| format!("{name}-{number}"));
        let free = std::iter::once(name.clone())
            .chain(numbered)
            .find(|name| !anchors.contains(name));
        anchors.extend(free);
    }
    anchors
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    if anchor.is_empty() {
        return target.exists();
    }
    read_to_string(target).is_ok_and(|text| anchors(&text).iter().any(|name| name == anchor))
}

#[test]
fn every_relative_link_resolves() {
    let root = Path::new(ROOT).canonicalize().unwrap();
    let folders = root.join("deploy/docs").read_dir().unwrap();
    let manual = folders.flat_map(|folder| folder.unwrap().path().read_dir().unwrap());
    let examples = root.join("deploy/examples").read_dir().unwrap();
    let examples = examples
        .map(|entry| entry.unwrap().path().join("README.md"))
        .filter(|path| path.exists());
    let indexes = ["README.md", "ARCHITECTURE.md", "deploy/examples/README.md"];
    let pages = manual
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .chain(examples)
        .chain(indexes.map(|name| root.join(name)));

    let mut broken = Vec::new();
    for page in pages {
        for link in relative_links(&read_to_string(&page).unwrap()) {
            if !resolves(&page, &link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn code_and_other_sites_are_not_checked() {
    let page = "[`a`\nb](a.md#b) `[c](c)` [d](https://d)\n```\n[e](e)\n```\n![f](f.svg \"F\")";
    assert_eq!(relative_links(page), ["a.md#b", "f.svg"]);
}

#[test]
fn anchors_drop_punctuation_and_number_repetitions() {
    let page = "# The host's `--init`\n```sh\n# on m1\n```\n## Ports\n### Ports";
    assert_eq!(anchors(page), ["the-hosts---init", "ports", "ports-1"]);
}

#[test]
fn missing_files_and_headings_are_noticed() {
    let page = Path::new(ROOT).join("README.md");
    assert!(resolves(&page, "#shoal") && resolves(&page, "deploy/docs"));
    assert!(!resolves(&page, "#missing") && !resolves(&page, "missing.md"));
}
