//! Parses and renders Go templates. The command line's `--format`, the tags of log lines, and the
//! placeholders in services use this module.
//!
//! The module supports the parts of Go's `text/template` that docker's users need, with JSON as the
//! data: fields, variables, literals, pipelines, `if`/`else if`/`else`, `range`, `break`, `continue`, `with`,
//! `{{- -}}`, comments, the functions of Go (`len index printf print println eq ne lt le gt ge and or not
//! slice`) and of docker (`json join split lower upper title pad truncate`), and the method `.Label
//! "key"`. Templates of services have other functions, see [`render_for_service`].

mod ast;
mod eval;
mod functions;
mod lexer;
mod parser;
mod service;

use serde_json::Value;

pub use lexer::{Piece, Unclosed, pieces};
pub use service::{Include, Missing, render_for_service};

/// Key under which an object holds the labels for `.Label "key"`. If null is stored instead of
/// labels, `.Label "key"` returns `key` itself. `{{json .}}` omits the labels under this key.
pub const LABELS: &str = "\u{0}labels";

/// A parsed template.
#[derive(Debug, Clone)]
pub struct Template {
    nodes: Vec<ast::Node>,
    strict: bool,
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, String> {
        let tokens = lexer::tokens(text);
        let nodes = tokens
            .and_then(|tokens| parser::parse(&tokens, functions::exists))
            .map_err(|why| format!("template parsing error: {why}"))?;
        Ok(Self {
            nodes,
            strict: false,
        })
    }

    /// Parses the value of `--format`. As in docker, `\t` and `\n` outside of actions are replaced
    /// by a tab and a line feed.
    pub fn parse_format(text: &str) -> Result<Self, String> {
        Self::parse(&unescape(text))
    }

    /// Returns the template in strict mode: rendering fails if the template uses a top-level field
    /// that the data does not contain.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.strict = true;
        self
    }

    /// Renders the template with `data`.
    pub fn render(&self, data: &Value) -> Result<String, String> {
        eval::render(&self.nodes, data, self.strict, None).map_err(|why| format!("template: {why}"))
    }
}

fn unescape(text: &str) -> String {
    let plain = |text: &str| text.replace("\\t", "\t").replace("\\n", "\n");
    let mut result = String::new();
    let mut rest = text;
    while let Some(start) = rest.find("{{") {
        let (before, action) = rest.split_at(start);
        result.push_str(&plain(before));
        let end = action.find("}}").map_or(action.len(), |end| end + 2);
        let (action, after) = action.split_at(end);
        result.push_str(action);
        rest = after;
    }
    result.push_str(&plain(rest));
    result
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn render(template: &str, data: &Value) -> String {
        Template::parse_format(template)
            .and_then(|template| template.render(data))
            .unwrap_or_else(|error| format!("ERROR {error}"))
    }

    #[test]
    fn empty_values_of_the_api_act_as_their_types_in_go() {
        let data = json!({"Labels": null, "Mode": {"Global": {}}});
        assert_eq!(render(r#"[{{index .Labels "a"}}]"#, &data), "[]");
        let mode = "{{if .Mode.Global}}{{json .Mode.Global}} {{.Mode.Global}}{{end}}";
        assert_eq!(render(mode, &data), "{} map[]");
    }

    #[test]
    fn with_may_follow_else() {
        let template = "{{with .A}}a{{else with .B}}{{.}}{{else}}none{{end}}";
        assert_eq!(render(template, &json!({"A": "", "B": "b"})), "b");
        assert_eq!(render(template, &json!({"A": "", "B": ""})), "none");
    }

    #[test]
    fn printf_formats_each_item_of_lists_and_maps() {
        let quoted = render(r#"{{printf "%q" .}}"#, &json!({"Cmd": ["sh", "-c"]}));
        assert_eq!(quoted, r#"map["Cmd":["sh" "-c"]]"#);
    }

    #[test]
    fn what_people_write_for_docker() {
        let data = json!({
            "Id": "abc", "Name": "/web", "State": {"Running": true, "Pid": 42, "Health": null},
            "Config": {"Env": ["A=1", "B=2"], "Labels": {"com.x": "y"}},
            "NetworkSettings": {"Networks": {"bridge": {"IPAddress": "172.17.0.2"}, "web": {"IPAddress": "10.0.0.3"}}, "Ports": {"80/tcp": [{"HostPort": "8080"}]}},
            "Mounts": [], "Size": 1.5
        });
        let cases = [
            ("{{.Name}}", "/web"),
            ("{{.ID}}:{{.State.Pid}}", "abc:42"),
            ("{{json .Config.Env}}", r#"["A=1","B=2"]"#),
            (
                "{{json .State}}",
                r#"{"Health":null,"Pid":42,"Running":true}"#,
            ),
            (
                "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}",
                "172.17.0.2 10.0.0.3 ",
            ),
            (
                "{{range $name, $net := .NetworkSettings.Networks}}{{$name}}={{$net.IPAddress}};{{end}}",
                "bridge=172.17.0.2;web=10.0.0.3;",
            ),
            ("{{index .Config.Labels \"com.x\"}}", "y"),
            (
                "{{(index (index .NetworkSettings.Ports \"80/tcp\") 0).HostPort}}",
                "8080",
            ),
            ("{{if .State.Running}}up{{else}}down{{end}}", "up"),
            (
                "{{if .State.Health}}{{.State.Health.Status}}{{else}}none{{end}}",
                "none",
            ),
            (
                "{{if eq .State.Pid 41}}a{{else if eq .State.Pid 42}}b{{end}}",
                "b",
            ),
            ("{{len .Config.Env}} {{len .Mounts}}", "2 0"),
            ("{{range .Mounts}}x{{else}}empty{{end}}", "empty"),
            ("{{with .Config}}{{index .Env 1}}{{end}}", "B=2"),
            ("{{.Config.Env}}", "[A=1 B=2]"),
            ("{{.Config.Labels}}", "map[com.x:y]"),
            ("{{.Missing}}", "<no value>"),
            (
                "{{upper .Name | printf \"%s-%d\" \"x\"}}",
                "x-%!d(string=/WEB)",
            ),
            (
                "{{printf \"%-6s|%5.1f|%q|%v\" .Id .Size .Id .State.Running}}",
                "abc   |  1.5|\"abc\"|true",
            ),
            ("{{join .Config.Env \", \"}}", "A=1, B=2"),
            ("{{range split .Name \"e\"}}<{{.}}>{{end}}", "</w><b>"),
            (
                "{{truncate .Name 2}}|{{pad .Id 1 2}}|{{title .Id}}",
                "/w| abc  |Abc",
            ),
            ("a {{- .Id -}} b", "aabcb"),
            ("{{/* nothing */}}x\\ty\\n", "x\ty\n"),
            ("{{println .Id}}", "abc\n"),
            ("{{$x := .Id}}{{$x}}", "abc"),
            (
                "{{and .State.Running .Id}} {{or .State.Health \"none\"}} {{not .State.Running}}",
                "abc none false",
            ),
            ("{{slice .Id 1 2}}", "b"),
            ("{{range .Config.Env}}{{.}}{{break}}x{{end}}.", "A=1."),
            (
                "{{range $i, $_ := .Config.Env}}{{if eq $i 0}}{{continue}}{{end}}{{.}}{{end}}",
                "B=2",
            ),
            (
                "{{range .Config.Env}}{{range $.Config.Env}}{{break}}{{end}}{{.}}{{end}}",
                "A=1B=2",
            ),
            (r#"{{printf "%x %X %+d" .Id 255 1}}"#, "616263 FF +1"),
            (r#"{{printf "%05d %05s" -1 "-1"}}"#, "-0001 000-1"),
        ];
        for (template, want) in cases {
            assert_eq!(render(template, &data), want, "{template}");
        }
    }

    #[test]
    fn what_cannot_be_is_said() {
        let data = json!({"A": 1});
        for template in [
            "{{.A",
            "{{if .A}}",
            "{{end}}",
            "{{foo .A}}",
            "{{index .A}}",
            "{{.A | }}",
            "{{else}}",
            "{{range .B}}{{else}}{{break}}{{end}}",
            "{{\"open}}",
        ] {
            assert!(render(template, &data).starts_with("ERROR"), "{template}");
        }
        let strict = Template::parse("{{.B}}").unwrap().strict();
        assert!(
            strict
                .render(&data)
                .unwrap_err()
                .contains("can't evaluate field B")
        );
    }

    proptest! {
        #[test]
        fn no_template_panics(text in "(\\{\\{|\\}\\}|[.$a-z\"| ()-]|if|end|range|json|index|[0-9]|printf|%){0,20}") {
            let _ = render(&text, &json!({"a": [1, {"b": "c"}]}));
        }
    }
}
