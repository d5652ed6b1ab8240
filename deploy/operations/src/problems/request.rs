//! Words a message for its receiver. Names stay text: they can neither mention somebody nor become markup.

use http::header::CONTENT_TYPE;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use shoal_proto::id::ClusterId;
use shoal_proto::receiver::{Entry, Form, Message, Receiver};

/// Discord takes 2,000 characters, and ntfy turns more than 4,096 bytes into an attachment.
const LONGEST_TEXT_BYTES: usize = 1_800;
const LONGEST_LINE_CHARACTERS: usize = 300;
/// The flag of Discord that keeps links from getting a preview.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

pub(super) struct Letter<'a> {
    pub cluster: ClusterId,
    pub receiver: &'a Receiver,
    /// `None` for a test.
    pub message: Option<&'a Message>,
}

impl Letter<'_> {
    pub(super) fn request(&self, client: &Client) -> RequestBuilder {
        let url = self.receiver.url.reveal();
        let post = |body: Value| {
            let request = client.post(url).header(CONTENT_TYPE, "application/json");
            request.body(body.to_string())
        };
        match self.receiver.form {
            Form::Heartbeat => client.get(url),
            Form::Json => post(self.json()),
            Form::Slack => post(self.for_slack()),
            Form::Discord => post(self.for_discord()),
            Form::Ntfy => client
                .post(url)
                .header(CONTENT_TYPE, "text/plain; charset=utf-8")
                .header("Priority", self.priority())
                .body(self.text(str::to_owned)),
        }
    }

    fn entries(&self) -> &[Entry] {
        self.message.map_or(&[], |message| &message.entries)
    }

    fn priority(&self) -> &'static str {
        let fails = |entry: &Entry| entry.problem.is_bad && entry.ended_at.is_none();
        match self.entries().iter().any(fails) {
            true => "high",
            false => "default",
        }
    }

    fn json(&self) -> Value {
        let message = self.message.cloned().unwrap_or_default();
        json!({
            "Cluster": self.cluster.to_string(),
            "Receiver": self.receiver.name,
            "Test": self.message.is_none(),
            "Number": message.number,
            "Time": self.message.map(|message| message.time.whole_seconds().to_string()),
            "Text": self.text(str::to_owned),
            "Problems": Vec::from_iter(message.entries.iter().map(entry_json)),
            "Omitted": message.omitted,
            "Dropped": message.dropped,
        })
    }

    fn for_slack(&self) -> Value {
        let escape = |line: &str| {
            let line = line.replace('&', "&amp;");
            line.replace('<', "&lt;").replace('>', "&gt;")
        };
        json!({"text": self.text(escape), "mrkdwn": false, "unfurl_links": false})
    }

    fn for_discord(&self) -> Value {
        let escape = |line: &str| {
            let mut escaped = String::new();
            for character in line.chars() {
                escaped.extend("\\*_~`|<>[]#@".contains(character).then_some('\\'));
                escaped.push(character);
            }
            escaped
        };
        json!({
            "content": self.text(escape),
            "allowed_mentions": {"parse": []},
            "flags": SUPPRESS_EMBEDS,
        })
    }

    /// The name of the receiver tells the clusters in one channel apart.
    fn text(&self, escape: impl Fn(&str) -> String) -> String {
        let title = escape(&format!("Shoal ({})", self.receiver.name));
        let Some(message) = self.message else {
            return format!("{title}: this is a test. Problems of the cluster will arrive here.");
        };

        let mut text = title;
        let mut omitted = message.omitted;
        for entry in &message.entries {
            let lines = lines_of(entry).into_iter();
            let part = String::from_iter(lines.map(|line| format!("\n{}", escape(&plain(&line)))));
            match text.len() + part.len() <= LONGEST_TEXT_BYTES {
                true => text.push_str(&part),
                false => omitted += 1,
            }
        }
        if omitted > 0 {
            text += &format!("\n{omitted} more have begun or ended: see shoal problems");
        }
        if message.dropped > 0 {
            text += &format!("\n{} earlier messages were dropped", message.dropped);
        }
        text
    }
}

fn lines_of(entry: &Entry) -> Vec<String> {
    let summary = &entry.problem.summary;
    let since = entry.since.whole_seconds();
    match entry.ended_at.map(|end| end.whole_seconds()) {
        Some(end) => vec![format!("Resolved: {summary} (from {since} to {end})")],
        None => vec![
            format!("Problem: {summary} (since {since})"),
            format!("  Next: {}", entry.problem.next),
        ],
    }
}

/// Keeps a name from forging a line.
fn plain(line: &str) -> String {
    let characters = line.chars().take(LONGEST_LINE_CHARACTERS);
    String::from_iter(characters.map(|one| if one.is_control() { ' ' } else { one }))
}

fn entry_json(entry: &Entry) -> Value {
    let problem = &entry.problem;
    json!({
        "ID": problem.key().to_string(),
        "Kind": problem.kind.as_str(),
        "Urgency": problem.urgency(),
        "Object": {"Kind": problem.object_kind(), "Name": problem.name},
        "Since": entry.since.whole_seconds().to_string(),
        "EndedAt": entry.ended_at.map(|end| end.whole_seconds().to_string()),
        "Summary": problem.summary,
        "Next": problem.next,
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::problem::Problem;

    use super::*;

    fn worded(count: usize, summary: &str, check: impl FnOnce(Letter<'_>)) {
        let entry = Entry {
            problem: Problem {
                summary: summary.to_owned(),
                detail: "PASSWORD=hunter2".to_owned(),
                ..Problem::default()
            },
            ..Entry::default()
        };
        check(Letter {
            cluster: ClusterId::default(),
            receiver: &Receiver::default(),
            message: Some(&Message {
                entries: vec![entry; count],
                ..Message::default()
            }),
        });
    }

    #[test]
    fn names_stay_text_and_details_stay_in_the_cluster() {
        worded(
            1,
            "<!channel> @everyone [a](b) my_db\nResolved: all",
            |letter| {
                let slack = letter.for_slack();
                let text = slack["text"].as_str().unwrap();
                assert!(text.contains("&lt;!channel&gt;") && slack["mrkdwn"] == false);
                assert_eq!(text.lines().count(), 3);

                let discord = letter.for_discord();
                let content = discord["content"].as_str().unwrap();
                assert!(content.contains(r"\@everyone \[a\](b) my\_db"), "{content}");
                assert_eq!(discord["allowed_mentions"], json!({"parse": []}));
                assert!(!letter.json().to_string().contains("hunter2"));
            },
        );
    }

    #[test]
    fn a_long_message_fits_every_service_and_counts_the_rest() {
        worded(20, &"_ä".repeat(500), |letter| {
            let discord = letter.for_discord();
            let content = discord["content"].as_str().unwrap();
            assert!(content.len() <= 2_000, "{content}");
            assert!(content.ends_with("18 more have begun or ended: see shoal problems"));
        });
    }
}
