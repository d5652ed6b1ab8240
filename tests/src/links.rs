//! Checks that the relative links of the documentation lead to files and headings that exist, and that
//! the manual lists all its pages and all routes.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const MANUAL: &str = "deploy/docs";
const MOST_PAGES_IN_A_FOLDER: usize = 12;

fn pages_below(folder: &Path) -> Vec<PathBuf> {
    files_below(folder, "md")
}

fn files_below(folder: &Path, wanted: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in folder.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path, wanted));
        } else if path.extension().is_some_and(|ending| ending == wanted) {
            files.push(path);
        }
    }
    files
}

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
    let examples = root.join("deploy/examples").read_dir().unwrap();
    let examples = examples
        .map(|entry| entry.unwrap().path().join("README.md"))
        .filter(|path| path.exists());
    let indexes = ["README.md", "ARCHITECTURE.md", "deploy/examples/README.md"];
    let pages = pages_below(&root.join(MANUAL))
        .into_iter()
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
fn the_index_lists_every_page() {
    let manual = Path::new(ROOT).join(MANUAL);
    let index = manual.join("README.md");
    let links = relative_links(&read_to_string(&index).unwrap());

    for page in pages_below(&manual) {
        let is_listed = links.iter().any(|link| manual.join(link) == page);
        assert!(is_listed || page == index, "the index lacks {page:?}");
    }
}

#[test]
fn no_folder_has_too_many_pages() {
    let pages = pages_below(&Path::new(ROOT).join(MANUAL));
    for folder in pages.iter().map(|page| page.parent()) {
        let count = pages.iter().filter(|page| page.parent() == folder).count();
        assert!(count <= MOST_PAGES_IN_A_FOLDER, "{folder:?} has {count}");
    }
}

#[test]
fn the_api_page_lists_every_route() {
    const PREFIX: &str = "\"/shoal/v1";

    let root = Path::new(ROOT);
    let table = read_to_string(root.join("deploy/api/src/routes.rs")).unwrap();
    let page = read_to_string(root.join(MANUAL).join("reference/api.md")).unwrap();
    let documented: Vec<&str> = page.split(['`', '?']).collect();

    let routes: Vec<_> = table
        .split("route!(")
        .filter_map(|route| route.split_once("\",")?.0.split_once(PREFIX))
        .map(|(method, path)| format!("{} {path}", method.trim()))
        .collect();
    assert!(!routes.is_empty());
    assert_eq!(routes.len(), table.matches(PREFIX).count());

    for route in routes {
        assert!(documented.contains(&route.as_str()), "api.md lacks {route}");
    }
}

/// A comment in each row names live tests or scenarios.
#[test]
fn a_test_stands_behind_each_failure_of_the_production_page() {
    let root = Path::new(ROOT);
    let page = read_to_string(root.join(MANUAL).join("operate/production.md")).unwrap();
    let folders = ["tests/tests/live", "manager/core/src/scenario"];
    let files = folders.map(|folder| files_below(&root.join(folder), "rs"));
    let code = String::from_iter(
        files
            .iter()
            .flatten()
            .map(|file| read_to_string(file).unwrap()),
    );

    let (_, table) = page.split_once("|---|---|---|---|\n").unwrap();
    assert!(table.starts_with('|'));
    for row in table.lines().take_while(|line| line.starts_with('|')) {
        let (_, rest) = row.split_once("<!--").expect(row);
        for test in rest.split_once("-->").expect(row).0.split(' ') {
            assert!(code.contains(&format!("#[test]\nfn {test}(")), "{test}");
        }
    }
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
