//! The `service logs` command: prints the logs of one task or of all tasks of a service. The task's
//! name precedes each line.

mod merged;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::bail;
use clap::Args;
use percent_encoding::percent_decode_str;
use shoal_cli_client::context::Context;
use shoal_cli_client::stream::{Channel, Demultiplexer, Source};
use shoal_cli_client::{escape, unless_missing};
use shoal_render::human::listed_id;

use crate::commands::attach::{Printer, copy_output};
use crate::commands::tasks::Names;
use crate::parse::time;

/// Least size of the parts in which nodes send a long line.
const PART_BYTES: usize = 16 * 1024;

/// Fetch the logs of a service or task
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service logs -f --tail 10 web")]
pub(super) struct LogsArgs {
    #[command(flatten)]
    flags: LogFlags,
    /// Service or task
    #[arg(value_name = "SERVICE|TASK")]
    target: String,
}

#[derive(Debug, Args)]
pub(crate) struct LogFlags {
    /// Show extra details provided to logs
    #[arg(long)]
    details: bool,
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Do not map IDs to names in output
    #[arg(long)]
    no_resolve: bool,
    /// Do not include task IDs in output
    #[arg(long)]
    no_task_ids: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Do not neatly format logs
    #[arg(long)]
    raw: bool,
    /// Show logs since timestamp (e.g., 2026-01-02T13:23:37Z) or relative (e.g., 42m for 42
    /// minutes)
    #[arg(long)]
    since: Option<String>,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, default_value = "all")]
    tail: String,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
}

impl LogsArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (kind, id, spec) = match unless_missing(context.service(&self.target).await)? {
            Some(service) => (
                "services",
                service.id.clone(),
                service.spec.task_template.clone(),
            ),
            None => match unless_missing(context.task(&self.target).await)? {
                Some(task) => ("tasks", task.id, task.spec),
                None => bail!("no such task or service: {}", self.target),
            },
        };

        let tty = spec.container_spec.is_some_and(|container| container.tty);
        if tty && !self.flags.raw {
            bail!("tty service logs only supported with --raw");
        }

        let flags = &self.flags;
        let body = flags.open(context, kind, &id, flags.timestamps).await?;
        if flags.raw {
            return copy_output(body, !tty).await;
        }

        flags.formatted(context, body).await
    }
}

impl LogFlags {
    /// Requests the log of one of the `services` or `tasks`.
    async fn open(
        &self,
        context: &Context,
        kind: &str,
        id: &str,
        timestamps: bool,
    ) -> anyhow::Result<Source> {
        let since = time::of_flag(self.since.as_deref(), context.now())?;
        let request = context.client.get(format!("/{kind}/{}/logs", escape(id)));
        let request = request
            .query_if("stdout", true)
            .query_if("stderr", true)
            .query_if("follow", self.follow)
            .query_if("timestamps", timestamps);
        let request = request
            .query_some("since", since)
            .query("tail", &self.tail)
            .query_if("details", !self.raw || self.details);
        Ok(Source::Body(request.send().await?.into_body()))
    }

    async fn formatted(&self, context: &Context, mut source: Source) -> anyhow::Result<()> {
        let mut prefixes = Prefixes::new(context, self).await?;
        let mut demultiplexer = Demultiplexer::default();
        while let Some(chunk) = source.chunk().await? {
            demultiplexer.push(&chunk);
            while let Some((channel, data)) = demultiplexer.next_frame()? {
                self.print(context, &mut prefixes, channel, &data).await?;
            }
            prefixes.printer.flush()?;
        }

        Ok(())
    }

    async fn print(
        &self,
        context: &Context,
        prefixes: &mut Prefixes,
        channel: Channel,
        data: &[u8],
    ) -> anyhow::Result<()> {
        if self.raw || channel == Channel::SystemError {
            return prefixes.printer.push(channel, data);
        }

        // The API sends `[timestamp ]details message`. The message may have any encoding, or end within a character.
        let (timestamp, rest) = match self.timestamps {
            true => split_word(data),
            false => (&[][..], data),
        };
        let (details, message) = split_word(rest);
        let head = match prefixes.heads.get(details) {
            Some(head) => Arc::clone(head),
            None => {
                let text = String::from_utf8_lossy(details);
                let head: Arc<str> = self.head(context, prefixes, &text).await.into();
                prefixes.heads.insert(details.to_vec(), Arc::clone(&head));
                head
            }
        };

        let is_part = message.len() >= PART_BYTES && !message.ends_with(b"\n");
        let unfinished = is_part.then(|| (channel, details.to_vec()));
        let before = std::mem::replace(&mut prefixes.unfinished, unfinished);
        let printer = &mut prefixes.printer;
        if before.is_none_or(|before| before.0 != channel || before.1 != details) {
            if self.timestamps {
                printer.push(channel, timestamp)?;
                printer.push(channel, b" ")?;
            }
            printer.push(channel, head.as_bytes())?;
        }
        printer.push(channel, message)
    }

    /// Formats the details of a log line as docker does: `task@node | `.
    async fn head(&self, context: &Context, prefixes: &mut Prefixes, details: &str) -> String {
        let details: BTreeMap<String, String> = details
            .split(',')
            .filter_map(|pair| pair.split_once('='))
            .map(|(key, value)| (unescape(key), unescape(value)))
            .collect();
        let detail = |key: &str| details.get(key).map_or("", String::as_str);
        let task = detail("com.docker.swarm.task.id");
        let node = detail("com.docker.swarm.node.id");
        let prefix = prefixes.of(context, self, task, node).await;
        let extra: Vec<String> = details
            .iter()
            .filter(|(key, _)| !key.starts_with("com.docker.swarm."))
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let extra = if self.details && !extra.is_empty() {
            format!("{} ", extra.join(","))
        } else {
            String::new()
        };

        format!("{prefix}    | {extra}")
    }
}

/// Splits a line at its first space.
fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let end = line.iter().position(|byte| *byte == b' ');
    let (word, rest) = line.split_at(end.unwrap_or(line.len()));
    (word, rest.get(1..).unwrap_or_default())
}

/// Prefixes of log lines by task id, padded to the width of the longest prefix so far.
struct Prefixes {
    names: Names,
    known: BTreeMap<String, String>,
    width: usize,
    /// The formatted details that have the present width.
    heads: BTreeMap<Vec<u8>, Arc<str>>,
    /// The channel and the details of the last frame, if its line goes on.
    unfinished: Option<(Channel, Vec<u8>)>,
    printer: Printer,
}

impl Prefixes {
    async fn new(context: &Context, flags: &LogFlags) -> anyhow::Result<Self> {
        Ok(Self {
            names: Names::fetch(context, flags.no_resolve).await?,
            known: BTreeMap::new(),
            width: 0,
            heads: BTreeMap::new(),
            unfinished: None,
            printer: Printer::default(),
        })
    }

    async fn of(&mut self, context: &Context, args: &LogFlags, task: &str, node: &str) -> String {
        if !self.known.contains_key(task) {
            let mut name = match context.task(task).await {
                Ok(found) => self.names.task(&found),
                Err(_) => task.to_owned(),
            };
            if !args.no_task_ids && name != task {
                name = format!("{name}.{}", listed_id(task, args.no_trunc));
            }
            let node = self.names.node(node).to_owned();
            let prefix = format!("{name}@{node}");
            if prefix.len() > self.width {
                self.width = prefix.len();
                self.heads.clear();
            }
            self.known.insert(task.to_owned(), prefix);
        }

        let prefix = self.known.get(task).cloned().unwrap_or_default();
        format!("{prefix:<width$}", width = self.width)
    }
}

/// Decodes the details of a log line, which are escaped as in a URL's query.
fn unescape(text: &str) -> String {
    let text = text.replace('+', " ");
    percent_decode_str(&text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_its_bytes() {
        assert_eq!(
            split_word(b"a=1 Gr\xfcn  \xc3"),
            (&b"a=1"[..], &b"Gr\xfcn  \xc3"[..])
        );
        assert_eq!(split_word(b"a=1"), (&b"a=1"[..], &b""[..]));
    }

    #[test]
    fn details_are_unescaped() {
        assert_eq!(unescape("a%20b+c%zz%4"), "a b c%zz%4");
    }
}
