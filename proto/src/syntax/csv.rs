//! Parses one line of comma-separated values. Double quotes may enclose a field that contains
//! commas (`"a,b"`), and `""` in such a field stands for one quote.

/// Splits a line at the commas outside of quotes. The fields keep their quotes.
fn split(line: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    line.split(move |character: char| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    })
}

/// Returns the fields of a line. Fails if quotes do not enclose a whole field.
pub fn fields(line: &str) -> Result<Vec<String>, String> {
    let fields: Result<_, _> = split(line).map(unquote).collect();
    fields.map_err(|reason| format!("{reason} in '{line}'"))
}

/// Returns the fields of a line in which quotes may stand anywhere, as in `RUN --mount=id="a,b"`.
/// All quotes are dropped. An empty line has no fields.
pub fn lenient_fields(line: &str) -> Vec<String> {
    if line.is_empty() {
        return Vec::new();
    }
    split(line).map(|field| field.replace('"', "")).collect()
}

/// Joins fields to a line that [`fields`] reads.
pub fn line(fields: &[String]) -> String {
    let quote = |field: &String| match field.contains([',', '"']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.clone(),
    };
    Vec::from_iter(fields.iter().map(quote)).join(",")
}

fn unquote(field: &str) -> Result<String, &'static str> {
    if !field.contains('"') {
        return Ok(field.to_owned());
    }

    let quoted = field
        .strip_prefix('"')
        .ok_or("unexpected quote inside a field")?;
    let mut characters = quoted.chars();
    let mut text = String::new();
    loop {
        match characters.next().ok_or("missing closing quote")? {
            '"' => match characters.next() {
                None => return Ok(text),
                Some('"') => text.push('"'),
                Some(_) => return Err("unexpected text after a quoted field"),
            },
            character => text.push(character),
        }
    }
}

/// Parses a line of `key=value` fields. Keys become lower case. The value of a field without `=` is
/// `None`.
pub fn pairs(line: &str) -> Result<Vec<(String, Option<String>)>, String> {
    let pair = |field: String| match field.split_once('=') {
        Some((key, value)) => (key.trim().to_ascii_lowercase(), Some(value.to_owned())),
        None => (field.trim().to_ascii_lowercase(), None),
    };
    Ok(fields(line)?.into_iter().map(pair).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quotes() {
        assert_eq!(fields("a,b").unwrap(), ["a", "b"]);
        assert_eq!(fields("a,\"b=1,2\",c").unwrap(), ["a", "b=1,2", "c"]);
        assert_eq!(fields("\"say \"\"hi\"\"\"").unwrap(), ["say \"hi\""]);
        assert_eq!(fields("").unwrap(), [""]);
        assert!(fields("\"open").is_err());
        assert!(fields("a\"b").is_err());
        assert!(fields("\"a\"b").is_err());
    }

    #[test]
    fn lenient_quotes_stand_anywhere() {
        assert_eq!(lenient_fields(r#"a="1,2",b,"c,"#), ["a=1,2", "b", "c,"]);
        assert!(lenient_fields("").is_empty());
    }

    proptest! {
        #[test]
        fn quoted_fields_survive(want in proptest::collection::vec("[a-z,\"=]{0,6}", 1..5)) {
            let line: Vec<String> = want.iter().map(|field| format!("\"{}\"", field.replace('"', "\"\""))).collect();
            prop_assert_eq!(fields(&line.join(",")).unwrap(), want);
        }
    }
}
