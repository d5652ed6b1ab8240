//! Joins the pieces in which a container's log has a slowly written line. In the log of a service, lines of
//! other tasks would come between them.

use futures::{StreamExt, stream};
use shoal_agent::executor::{LogItem, LogItems, LogLine};

/// Length in bytes from which an unfinished line is passed on, as log drivers do.
const LONGEST: usize = 16 * 1024;

/// Returns the items with whole lines. Each line has the time of its last piece.
pub(crate) fn join(items: LogItems) -> LogItems {
    // The unfinished lines of standard output and standard error.
    let mut held: [Option<LogLine>; 2] = [None, None];
    let step = move |item| match item {
        Some(Ok(LogItem::Line(mut line))) => {
            let held = &mut held[usize::from(line.stderr)];
            if let Some(mut start) = held.take() {
                start.line.append(&mut line.line);
                line.line = start.line;
            }
            if line.line.ends_with(b"\n") || line.line.len() >= LONGEST {
                return vec![Ok(LogItem::Line(line))];
            }
            *held = Some(line);
            Vec::new()
        }
        Some(other) => vec![other],
        None => Vec::from_iter(
            held.iter_mut()
                .filter_map(Option::take)
                .map(LogItem::Line)
                .map(Ok),
        ),
    };
    let with_end = items.map(Some).chain(stream::iter([None]));
    with_end.map(step).flat_map(stream::iter).boxed()
}

#[cfg(test)]
mod tests {
    use shoal_proto::time::Timestamp;

    use super::*;

    fn line((stderr, time, text): (bool, i64, &str)) -> LogItem {
        LogItem::Line(LogLine {
            stderr,
            timestamp: Timestamp(time),
            line: text.into(),
            attributes: [].into(),
        })
    }

    #[tokio::test]
    async fn pieces_of_one_stream_become_a_line() {
        let pieces = [
            (false, 1, "a... "),
            (true, 2, "b\n"),
            (false, 3, "done\n"),
            (false, 4, "last"),
        ];
        let joined = join(stream::iter(pieces.map(line).map(Ok)).boxed());
        let expected = [
            (true, 2, "b\n"),
            (false, 3, "a... done\n"),
            (false, 4, "last"),
        ];
        assert_eq!(
            joined.map(Result::unwrap).collect::<Vec<_>>().await,
            expected.map(line)
        );
    }
}
