//! Prints lists as docker's `ls` commands do: as a table, as JSON lines, as ids only, or through a
//! template of the user.

use serde_json::{Map, Value};

use shoal_proto::syntax::go_template::{LABELS, Template};

use super::human::{given_name, printable, printable_json};
use super::user_template::UserTemplate;
use super::{output, table};

/// One line of a list: a map from field names to values. All values are texts.
pub type Row = Map<String, Value>;

/// Creates a row from field names and values.
pub fn row<const N: usize>(fields: [(&str, String); N]) -> Row {
    fields
        .into_iter()
        .map(|(name, value)| (name.to_owned(), Value::String(value)))
        .collect()
}

/// Adds the labels of an object to its row. Templates read them as `{{.Labels}}` and `{{.Label
/// "key"}}`.
pub fn with_labels(mut row: Row, labels: &Value) -> Row {
    let text = match labels.as_object() {
        Some(map) => map
            .iter()
            .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
            .collect::<Vec<_>>()
            .join(","),
        None => String::new(),
    };
    row.insert("Labels".to_owned(), Value::String(text));
    row.insert(LABELS.to_owned(), labels.clone());
    row
}

/// Columns and default templates of one command's list.
#[derive(Debug, Clone, Copy)]
pub struct Listing {
    /// Field names with their column titles.
    pub headers: &'static [(&'static str, &'static str)],
    /// Template of the default table, with tabs between the fields.
    pub table: &'static str,
    /// Template for `--quiet`.
    pub quiet: &'static str,
}

impl Listing {
    pub fn print(&self, format: Option<&str>, quiet: bool, rows: Vec<Row>) -> anyhow::Result<()> {
        let text = self
            .render(format, quiet, rows)
            .map_err(anyhow::Error::msg)?;
        output::exact_text(text)
    }

    /// Returns the text for [`output::exact_text`]. The cells of a table have no control characters.
    pub fn render(
        &self,
        format: Option<&str>,
        quiet: bool,
        rows: Vec<Row>,
    ) -> Result<String, String> {
        let mut rows: Vec<Value> = rows.into_iter().map(Value::Object).collect();
        // Scripts that name a format get the whole name of a sent image.
        let images = rows.iter_mut().filter_map(|row| row.get_mut("Image"));
        for image in images.filter(|_| format.is_none()) {
            if let Some(name) = image.as_str().filter(|name| !name.contains('@')) {
                *image = given_name(name).into();
            }
        }
        let format = format
            .filter(|format| !format.is_empty())
            .unwrap_or("table");
        if format == "json" {
            return lines("{{json .}}", &rows);
        }

        if quiet && format == "table" {
            return lines(self.quiet, &rows);
        }

        match format.strip_prefix("table") {
            Some(template) => self.render_table(
                if template.trim().is_empty() {
                    self.table
                } else {
                    template.trim_start()
                },
                &rows,
            ),
            None => lines(format, &rows),
        }
    }

    fn render_table(&self, template: &str, rows: &[Value]) -> Result<String, String> {
        let template = Template::parse_format(template)?;
        let mut headers: Map<String, Value> = self
            .headers
            .iter()
            .map(|(field, header)| ((*field).to_owned(), Value::from(*header)))
            .collect();
        headers.insert(LABELS.to_owned(), Value::Null);
        let mut text = template.render(&Value::Object(headers))?;
        let strict = template.strict();
        for row in rows {
            text.push('\n');
            let cells = printable_json(row, |cell| printable(&cell.replace('\n', " ")));
            text.push_str(&strict.render(&cells)?.replace('\n', " "));
        }
        Ok(table::align(&text))
    }
}

fn lines(template: &str, rows: &[Value]) -> Result<String, String> {
    let template = UserTemplate::parse(template)?.strict();
    let mut text = String::new();
    for row in rows {
        text.push_str(&template.render(row)?);
        text.push('\n');
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const LISTING: Listing = Listing {
        headers: &[("ID", "ID"), ("Name", "NAME"), ("Labels", "LABELS")],
        table: "{{.ID}}\t{{.Name}}",
        quiet: "{{.ID}}",
    };

    fn rows() -> Vec<Row> {
        vec![with_labels(
            row([
                ("ID", "0123456789ab".to_owned()),
                ("Name", "web".to_owned()),
            ]),
            &json!({"a.b": "c"}),
        )]
    }

    fn render(format: Option<&str>, quiet: bool) -> String {
        LISTING
            .render(format, quiet, rows())
            .unwrap_or_else(|error| error)
    }

    #[test]
    fn a_value_can_leave_neither_its_cell_nor_command_the_terminal() {
        let fields = row([("ID", "a\tb\nc".to_owned()), ("Name", "\x1b[2J".to_owned())]);
        let rows = vec![with_labels(fields, &json!({"k": "\u{9b}\r"}))];
        let render = |format: &str| LISTING.render(Some(format), false, rows.clone()).unwrap();
        assert_eq!(render("table"), "ID        NAME\na\\tb c    \\u{1b}[2J\n");
        assert_eq!(render("table {{.Label \"k\"}}"), "k\n\\u{9b}\\r\n");

        let exact: Value = serde_json::from_str(&render("json")).unwrap();
        assert_eq!(
            exact,
            json!({"ID": "a\tb\nc", "Name": "\x1b[2J", "Labels": "k=\u{9b}\r"})
        );
    }

    #[test]
    fn every_format() {
        assert_eq!(
            render(None, false),
            "ID             NAME\n0123456789ab   web\n"
        );
        assert_eq!(
            render(Some("table {{.Name}}\\t{{.ID}}"), false),
            "NAME      ID\nweb       0123456789ab\n"
        );
        assert_eq!(
            render(Some("table {{.Name}}\\t{{.Label \"a.b\"}}"), false),
            "NAME      b\nweb       c\n"
        );
        assert_eq!(render(None, true), "0123456789ab\n");
        assert_eq!(
            render(Some("json"), false),
            "{\"ID\":\"0123456789ab\",\"Labels\":\"a.b=c\",\"Name\":\"web\"}\n"
        );
        assert_eq!(
            render(Some("{{json .}}"), false),
            render(Some("json"), false)
        );
        assert_eq!(
            render(Some("{{.Name}}: {{.Label \"a.b\"}}"), false),
            "web: c\n"
        );
        assert!(render(Some("{{.Nothing}}"), false).contains("can't evaluate field Nothing"));
    }
}
