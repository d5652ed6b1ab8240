//! Golden texts of the displays, for builds that are told message by message.

use proptest::prelude::*;
use serde_json::{Value, json};
use shoal_buildkit::control::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};
use shoal_buildkit::pb;
use shoal_proto::time::Timestamp;

use super::colors::{Colors, Style};
use super::frame::Frame;
use super::plain::Plain;
use super::tty::{Line, Size, Tty};
use super::{json, warnings};

/// A time that is `tenths` tenths of a second after the beginning of the build.
fn at(tenths: i64) -> Timestamp {
    Timestamp::from_seconds(1000).after(std::time::Duration::from_millis(tenths as u64 * 100))
}

fn time(tenths: i64) -> Option<prost_types::Timestamp> {
    let nanos = at(tenths).0;
    Some(prost_types::Timestamp {
        seconds: nanos / 1_000_000_000,
        nanos: (nanos % 1_000_000_000) as i32,
    })
}

fn step(name: &str, started: i64, completed: Option<i64>) -> Vertex {
    Vertex {
        digest: name.to_owned(),
        name: name.to_owned(),
        started: time(started),
        completed: completed.and_then(time),
        ..Vertex::default()
    }
}

fn with(vertex: Vertex) -> StatusResponse {
    StatusResponse {
        vertexes: vec![vertex],
        ..StatusResponse::default()
    }
}

fn failed(name: &str, started: i64, completed: i64, error: &str) -> StatusResponse {
    with(Vertex {
        error: error.to_owned(),
        ..step(name, started, Some(completed))
    })
}

fn log(name: &str, tenths: i64, text: &str) -> StatusResponse {
    StatusResponse {
        logs: vec![VertexLog {
            vertex: name.to_owned(),
            timestamp: time(tenths),
            stream: 1,
            msg: text.to_owned().into(),
        }],
        ..StatusResponse::default()
    }
}

fn transfer(name: &str, id: &str, sizes: (i64, i64), completed: Option<i64>) -> StatusResponse {
    StatusResponse {
        statuses: vec![VertexStatus {
            id: id.to_owned(),
            vertex: name.to_owned(),
            current: sizes.0,
            total: sizes.1,
            started: time(0),
            timestamp: time(1),
            completed: completed.and_then(time),
            ..VertexStatus::default()
        }],
        ..StatusResponse::default()
    }
}

fn warning(name: &str) -> StatusResponse {
    let position = |line| {
        Some(pb::Position {
            line,
            ..pb::Position::default()
        })
    };
    StatusResponse {
        warnings: vec![VertexWarning {
            vertex: name.to_owned(),
            level: 1,
            short: "MaintainerDeprecated: use a label (line 2)".into(),
            detail: vec!["MAINTAINER is deprecated".into()],
            url: "https://docs.docker.com/rule/".to_owned(),
            info: Some(pb::SourceInfo {
                filename: "Dockerfile".to_owned(),
                data: "FROM a\r\nMAINTAINER me\r\nRUN b".into(),
                ..pb::SourceInfo::default()
            }),
            ranges: vec![pb::Range {
                start: position(2),
                end: position(2),
            }],
        }],
        ..StatusResponse::default()
    }
}

/// Returns what the display `plain` prints if it is drawn after each message.
fn plain(messages: &[(i64, StatusResponse)]) -> String {
    let mut plain = Plain::default();
    let mut text = Vec::new();
    let mut last = 0;
    for (tenths, message) in messages {
        plain.apply(message, at(*tenths));
        text.extend(plain.print(at(*tenths)));
        last = *tenths;
    }
    text.extend(plain.finish(at(last)));
    String::from_utf8(text).unwrap()
}

#[test]
fn plain_shows_steps_as_buildx_does() {
    let messages = [
        (0, with(step("[internal] load build context", 0, None))),
        (
            0,
            transfer(
                "[internal] load build context",
                "transferring context:",
                (1234, 0),
                Some(2),
            ),
        ),
        (2, with(step("[internal] load build context", 0, Some(2)))),
        (
            2,
            with(Vertex {
                cached: true,
                ..step("[1/3] FROM a", 2, Some(2))
            }),
        ),
        (2, with(step("[2/3] RUN b", 2, None))),
        (3, log("[2/3] RUN b", 3, "one\ntw")),
        (4, log("[2/3] RUN b", 4, "o\nthree")),
        (5, with(step("[2/3] RUN b", 2, Some(5)))),
    ];
    let expected = "\
#1 [internal] load build context
#1 transferring context: 1.23kB 0.2s done
#1 DONE 0.2s

#2 [1/3] FROM a
#2 CACHED

#3 [2/3] RUN b
#3 0.100 one
#3 0.100 two
#3 0.200 three
#3 DONE 0.3s
";
    assert_eq!(plain(&messages), expected);
}

#[test]
fn plain_shows_one_step_at_a_time() {
    let messages = [
        (0, with(step("a", 0, None))),
        (0, with(step("b", 0, None))),
        (1, log("a", 1, "a1\n")),
        (1, log("b", 1, "b1\n")),
        (2, log("a", 2, "a2")),
        // The output of b has waited for 5 seconds.
        (60, log("a", 60, "a3\n")),
        (61, with(step("b", 0, Some(61)))),
        (62, with(step("a", 0, Some(62)))),
    ];
    let expected = "\
#1 a
#1 0.100 a1
#1 0.200 a2
#1 ...

#2 b
#2 0.100 b1
#2 DONE 6.1s

#1 a
#1 a3
#1 DONE 6.2s
";
    assert_eq!(plain(&messages), expected);
}

#[test]
fn plain_repeats_the_end_of_a_failed_output() {
    let output: String = (1..=12).map(|number| format!("{number}\n")).collect();
    let messages = [
        (0, with(step("RUN a", 0, None))),
        (1, log("RUN a", 1, &output)),
        (2, failed("RUN a", 0, 2, "exit code: 3")),
        (2, failed("RUN b", 0, 2, "rpc: context canceled")),
    ];
    let text = plain(&messages);
    let end = "\
#1 0.100 12
#1 ERROR: exit code: 3

#2 RUN b
#2 CANCELED
------
 > RUN a:
(2 earlier lines are above, at #1)
0.100 3
";
    assert!(text.contains(end), "{text}");
    assert!(text.ends_with("0.100 12\n------\n"), "{text}");
}

#[test]
fn warnings_show_the_file() {
    let mut plain = Plain::default();
    plain.apply(&with(step("load", 0, Some(1))), at(1));
    plain.apply(&warning("load"), at(1));
    let lines = String::from_utf8(plain.print(at(1))).unwrap();
    let line = "#1 load\n#1 WARN: MaintainerDeprecated: use a label (line 2)\n#1 DONE 0.1s\n";
    assert_eq!(lines, line);
    let expected = "
 1 warning found:
 - MaintainerDeprecated: use a label (line 2)
MAINTAINER is deprecated
More info: https://docs.docker.com/rule/
Dockerfile:2
--------------------
   1 |     FROM a
   2 | >>> MAINTAINER me
   3 |     RUN b
--------------------

";
    assert_eq!(
        warnings(&plain.trace, &Colors::of_terminal(false)),
        expected
    );
}

#[test]
fn json_has_the_fields_of_buildx() {
    let message = StatusResponse {
        vertexes: vec![step("a", 0, None)],
        statuses: transfer("a", "x", (0, 5), None).statuses,
        logs: log("a", 1, "hi").logs,
        warnings: warning("a").warnings,
    };
    let line = json::line(&message);
    assert_eq!(line.lines().count(), 1);
    let value: Value = serde_json::from_str(&line).unwrap();
    let start = "1970-01-01T00:16:40Z";
    let next = "1970-01-01T00:16:40.1Z";
    assert_eq!(
        value["vertexes"],
        json!([{ "digest": "a", "name": "a", "started": start }])
    );
    let statuses = json!([
        { "id": "x", "vertex": "a", "current": 0, "total": 5, "timestamp": next, "started": start }
    ]);
    assert_eq!(value["statuses"], statuses);
    let logs = json!([{ "vertex": "a", "stream": 1, "data": "aGk=", "timestamp": next }]);
    assert_eq!(value["logs"], logs);
    let warning = &value["warnings"][0];
    assert_eq!(
        warning["range"],
        json!([{ "start": { "line": 2 }, "end": { "line": 2 } }])
    );
    assert_eq!(warning["sourceInfo"]["filename"], "Dockerfile");
    assert_eq!(
        warning["detail"],
        json!(["TUFJTlRBSU5FUiBpcyBkZXByZWNhdGVk"])
    );
}

/// A build with a finished, a failed and a talking step.
fn tty() -> Tty {
    let output: String = (1..=9).map(|number| format!("line {number}\n")).collect();
    let mut tty = Tty::default();
    for message in [
        with(step("[internal] load build context", 0, None)),
        transfer(
            "[internal] load build context",
            "transferring context:",
            (55, 0),
            Some(1),
        ),
        with(step("[internal] load build context", 0, Some(1))),
        with(Vertex {
            cached: true,
            ..step("[a 1/2] FROM 日本", 1, Some(1))
        }),
        with(step(
            "[a 2/2] RUN make \x1b[2J--with-a-very-long-option",
            1,
            None,
        )),
        log(
            "[a 2/2] RUN make \x1b[2J--with-a-very-long-option",
            2,
            &output,
        ),
        with(step("[b 1/1] ADD http://example.org/file", 2, None)),
        transfer(
            "[b 1/1] ADD http://example.org/file",
            "file",
            (5_000_000, 10_000_000),
            None,
        ),
        with(Vertex {
            digest: "later".to_owned(),
            name: "later".to_owned(),
            ..Vertex::default()
        }),
    ] {
        tty.apply(&message, at(0));
    }
    tty
}

fn texts(lines: &[Line]) -> String {
    lines
        .iter()
        .map(|line| format!("{}\n", line.text))
        .collect()
}

#[test]
fn tty_shows_working_steps_with_their_output() {
    let size = Size {
        rows: 23,
        columns: 60,
    };
    let expected = "\
[+] Building 3.0s (2/5)
 => [internal] load build context                       0.1s
 => => transferring context: 55B                        0.1s
 => CACHED [a 1/2] FROM 日本                            0.0s
 => [a 2/2] RUN make --with-a-very-long-option          2.9s
 => => # line 4
 => => # line 5
 => => # line 6
 => => # line 7
 => => # line 8
 => => # line 9
 => [b 1/1] ADD http://example.org/file                 2.8s
 => => file 5.00MB / 10.00MB                            3.0s
";
    assert_eq!(texts(&tty().lines(at(30), size)), expected);
}

#[test]
fn a_small_terminal_shows_the_working_steps() {
    let size = Size {
        rows: 5,
        columns: 30,
    };
    let expected = "\
[+] Building 3.0s (2/5)
 => [a 2/2] RUN make -    2.9s
 => => # line 9
 => [b 1/1] ADD http:/    2.8s
 => => file 5.00MB / 1    3.0s
";
    assert_eq!(texts(&tty().lines(at(30), size)), expected);
    let size = Size {
        rows: 1,
        columns: 8,
    };
    assert_eq!(texts(&tty().lines(at(30), size)), "[+] Buil\n");
}

#[test]
fn tty_shows_the_whole_output_of_a_failed_step() {
    let output: String = (1..=5000)
        .map(|number| format!("\x1b[31m{number}\x1b[A\n"))
        .collect();
    let mut tty = Tty::default();
    tty.apply(&with(step("RUN a", 0, None)), at(0));
    tty.apply(&log("RUN a", 1, &output), at(1));
    tty.apply(&failed("RUN a", 0, 2, "exit code: 1"), at(2));
    let mut text = Vec::new();
    tty.write_failures(&Colors::of_terminal(false), &mut text)
        .unwrap();
    let lines: String = (1..=5000)
        .map(|number| format!("0.100 {number}\n"))
        .collect();
    let expected = format!("------\n > RUN a:\n{lines}------\n");
    assert_eq!(String::from_utf8(text).unwrap(), expected);

    let mut again = Vec::new();
    tty.write_failures(&Colors::of_terminal(false), &mut again)
        .unwrap();
    assert!(again.is_empty());
}

/// A terminal that wraps its lines anew when its width changes.
struct Screen {
    rows: Vec<Vec<char>>,
    /// For each row, whether it continues the one before.
    continues: Vec<bool>,
    row: usize,
    column: usize,
    size: Size,
}

impl Screen {
    fn new(size: Size) -> Self {
        Self {
            rows: vec![Vec::new()],
            continues: vec![false],
            row: 0,
            column: 0,
            size,
        }
    }

    fn print(&mut self, text: &str) {
        let mut rest = text;
        while let Some(letter) = rest.chars().next() {
            rest = &rest[letter.len_utf8()..];
            match letter {
                '\x1b' => {
                    let end = rest.find(char::is_alphabetic).unwrap();
                    self.control(&rest[1..=end]);
                    rest = &rest[end + 1..];
                }
                '\n' => self.next_row(false),
                '\r' => self.column = 0,
                letter => {
                    if self.column == self.size.columns {
                        self.next_row(true);
                        self.column = 0;
                    }
                    let row = &mut self.rows[self.row];
                    match row.get_mut(self.column) {
                        Some(cell) => *cell = letter,
                        None => row.push(letter),
                    }
                    self.column += 1;
                }
            }
        }
    }

    fn control(&mut self, sequence: &str) {
        match sequence {
            "J" => {
                self.rows.truncate(self.row + 1);
                self.continues.truncate(self.row + 1);
                self.rows[self.row].truncate(self.column);
            }
            "K" => self.rows[self.row].truncate(self.column),
            up => {
                let count: usize = up.strip_suffix('A').unwrap().parse().unwrap();
                let top = self.rows.len().saturating_sub(self.size.rows);
                self.row = self.row.saturating_sub(count).max(top);
            }
        }
    }

    fn next_row(&mut self, continues: bool) {
        self.row += 1;
        if self.row == self.rows.len() {
            self.rows.push(Vec::new());
            self.continues.push(continues);
        }
    }

    /// Changes the size while the cursor is in the last row, which is empty.
    fn resize(&mut self, size: Size) {
        let mut lines: Vec<Vec<char>> = Vec::new();
        for (row, continues) in self.rows.drain(..).zip(self.continues.drain(..)) {
            match lines.last_mut().filter(|_| continues) {
                Some(line) => line.extend(row),
                None => lines.push(row),
            }
        }
        for line in lines {
            let mut rows: Vec<_> = line.chunks(size.columns).map(<[char]>::to_vec).collect();
            rows.resize_with(rows.len().max(1), Vec::new);
            self.continues
                .extend((0..rows.len()).map(|index| index > 0));
            self.rows.extend(rows);
        }
        self.row = self.rows.len() - 1;
        self.size = size;
    }

    /// Returns the rows above the cursor.
    fn text(&self) -> Vec<String> {
        let rows = self.rows[..self.row].iter();
        rows.map(|row| row.iter().collect()).collect()
    }
}

proptest! {
    #[test]
    fn the_terminal_shows_the_last_lines(
        frames in prop::collection::vec(
            (prop::collection::vec(0..12_usize, 1..9), 4..12_usize, 10..14_usize),
            1..8,
        ),
        is_resized in any::<bool>(),
    ) {
        let colors = Colors::of_terminal(false);
        let mut frame = Frame::default();
        let mut screen = Screen::new(Size { rows: 10, columns: 12 });
        screen.print("$ build\r\n");
        for (widths, columns, rows) in frames {
            if is_resized {
                screen.resize(Size { rows, columns });
            }
            let size = screen.size;
            let lines: Vec<_> = widths
                .iter()
                .take(size.rows - 1)
                .enumerate()
                .map(|(index, width)| Line {
                    text: index.to_string().repeat((*width).min(size.columns - 1)),
                    style: Style::Normal,
                })
                .collect();
            screen.print(&frame.replace(lines.clone(), size, &colors));
            let shown = screen.text();
            let expected: Vec<_> = lines.into_iter().map(|line| line.text).collect();
            prop_assert!(shown.ends_with(&expected), "{:?} instead of {:?}", shown, expected);
            if !is_resized {
                prop_assert_eq!(shown.len(), expected.len() + 1);
            }
        }
        let size = screen.size;
        screen.print(&frame.clear(size));
        if !is_resized {
            prop_assert_eq!(screen.text(), ["$ build"]);
        }
    }
}
