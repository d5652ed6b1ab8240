//! Scripts read tables by the position of a column, so `tests/columns.txt` fixes the titles of every table.
//!
//! The test reads the sources, because a list of the tables could miss a new one.

use std::collections::BTreeSet;
use std::path::Path;

/// Returns the sources below a folder, without their tests.
fn sources(folder: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(sources(&path));
        } else if !path.ends_with("tests.rs") && !path.ends_with("columns.rs") {
            let text = std::fs::read_to_string(path).unwrap();
            all.extend(text.split("\nmod tests {").next().map(str::to_owned));
        }
    }
    all
}

/// Returns the text up to the next quote, for each place where `opening` ends.
fn literals<'a>(source: &'a str, opening: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    source.match_indices(opening).filter_map(move |(at, _)| {
        let rest = &source[at + opening.len()..];
        Some((at, rest.split_once('"')?.0))
    })
}

/// Returns the title of a template's cell. Its first field selects the nearest header before the position `at`.
fn title(source: &str, at: usize, cell: &str) -> String {
    let (_, field) = cell.split_once("{{.").unwrap();
    let (field, _) = field.split_once("}}").unwrap();
    let opening = format!("(\"{field}\", \"");
    let headers = literals(source, &opening);
    let nearest = headers.min_by_key(|(place, _)| (*place > at, place.abs_diff(at)));
    nearest.map_or(field, |(_, title)| title).to_owned()
}

/// Returns the titles of each `Listing`, and of each table whose first line is a literal.
fn tables(source: &str) -> Vec<String> {
    let listings = literals(source, "table: \"").map(|(at, template)| {
        let cells = template.split("\\t");
        Vec::from_iter(cells.map(|cell| title(source, at, cell))).join(" | ")
    });
    let is_title = |cell: &str| {
        cell == "{}" || cell.len() > 1 && cell.chars().all(|c| c.is_ascii_uppercase() || c == ' ')
    };
    let plain = literals(source, "\"")
        .map(|(_, text)| text)
        .filter(|text| text.contains("\\t") && text.split("\\t").all(is_title))
        .filter(|text| !text.starts_with('{'))
        .map(|text| text.replace("\\t", " | "));
    listings.chain(plain).collect()
}

#[test]
fn tables_keep_their_columns_and_new_ones_come_last() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sources = [
        sources(&root.join("src")),
        sources(&root.join("../lab/src")),
    ]
    .concat();
    let present = BTreeSet::from_iter(sources.iter().flat_map(|source| tables(source)));
    let path = root.join("tests/columns.txt");
    let fixed = std::fs::read_to_string(&path).unwrap();

    for titles in fixed.lines() {
        let longer = format!("{titles} | ");
        let is_kept = |table: &String| table == titles || table.starts_with(&longer);
        assert!(present.iter().any(is_kept), "no table begins with {titles}");
    }

    let text = String::from_iter(present.iter().map(|table| format!("{table}\n")));
    if std::env::var_os("SHOAL_BLESS").is_some() {
        std::fs::write(path, text).unwrap();
    } else {
        assert_eq!(text, fixed, "SHOAL_BLESS=1 adds new tables and columns");
    }
}
