//! Directives in the first lines: `# syntax=`, `# escape=`, `# check=`.

/// A directive with its line, from 1.
#[derive(Debug, Clone, PartialEq)]
pub struct Directive {
    pub name: String,
    pub value: String,
    pub line: u32,
}

const NAMES: [&str; 3] = ["syntax", "escape", "check"];

type Failure = (u32, String);

/// Reads the directives. They end with the first line that is none.
pub(super) fn read(text: &str) -> Result<Vec<Directive>, Failure> {
    let mut found: Vec<Directive> = Vec::new();
    for directive in block(text, "#") {
        if !NAMES.contains(&directive.name.as_str()) {
            continue;
        }
        if found.iter().any(|earlier| earlier.name == directive.name) {
            return Err((
                directive.line,
                format!("only one {} parser directive can be used", directive.name),
            ));
        }
        found.push(directive);
    }
    Ok(found)
}

pub(super) fn escape(directives: &[Directive]) -> Result<char, Failure> {
    let Some(directive) = directives.iter().find(|found| found.name == "escape") else {
        return Ok('\\');
    };
    match directive.value.as_str() {
        "\\" => Ok('\\'),
        "`" => Ok('`'),
        other => Err((
            directive.line,
            format!("invalid escape token '{other}' does not match ` or \\"),
        )),
    }
}

/// Finds a directive in any form: `# syntax=x`, `// syntax=x`, or `{"syntax": "x"}`. The latter two are for
/// files of other frontends.
#[must_use]
pub fn find_directive(text: &str, name: &str) -> Option<Directive> {
    for comment in ["#", "//"] {
        let found = block(text, comment).find(|directive| directive.name == name);
        if found.is_some() {
            return found;
        }
    }

    let json: serde_json::Map<_, _> = serde_json::from_str(text).ok()?;
    Some(Directive {
        name: name.to_owned(),
        value: json.get(name)?.as_str()?.to_owned(),
        line: 1,
    })
}

/// Lines of the form `# name=value` at the begin of the text, behind a line `#!…`.
fn block<'a>(text: &'a str, comment: &'a str) -> impl Iterator<Item = Directive> + 'a {
    text.lines()
        .zip(1..)
        .skip_while(|(line, number)| *number == 1 && line.starts_with("#!"))
        .map_while(move |(line, number)| {
            let (name, value) = line.strip_prefix(comment)?.split_once('=')?;
            let name = name.trim();
            let is_name = name.starts_with(|letter: char| letter.is_ascii_alphabetic())
                && name.chars().all(|letter| letter.is_ascii_alphanumeric());
            let value = value.trim();
            (is_name && !value.is_empty()).then(|| Directive {
                name: name.to_ascii_lowercase(),
                value: value.to_owned(),
                line: number,
            })
        })
}
