//! Tests of the log reader with files that rotate in all ways.

use std::io::Write;

use proptest::prelude::*;

use super::*;
use shoal_runtime::logs::file::{RotatedFile, numbered};
use shoal_runtime::shim::config::LogFile;

fn line(number: usize) -> String {
    format!(
        "{{\"log\":\"line \
         {number}\\n\",\"stream\":\"stdout\",\"time\":\"2026-01-01T00:00:00.{number:09}Z\"}}\n"
    )
}

fn append(path: &Path, text: &str) {
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
}

fn rotate(path: &Path, keep: u32) {
    for number in (0..keep).rev() {
        let from = numbered(path, number, false);
        if from.exists() {
            if number + 1 == keep {
                std::fs::remove_file(from).unwrap();
            } else {
                std::fs::rename(from, numbered(path, number + 1, false)).unwrap();
            }
        }
    }
}

fn drain(cursor: &mut LogCursor) -> Vec<usize> {
    let mut numbers = Vec::new();
    loop {
        let batch = cursor.read().unwrap();
        numbers.extend(batch.frames.iter().map(|frame| {
            let text = std::str::from_utf8(&frame.data).unwrap();
            text.trim_start_matches("line ")
                .trim_end()
                .parse::<usize>()
                .unwrap()
        }));
        if batch.at_end {
            return numbers;
        }
    }
}

#[test]
fn rotation_while_following_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    let mut cursor = LogCursor::from_start(&path, LogFormat::JsonLines).unwrap();
    assert_eq!(drain(&mut cursor), Vec::<usize>::new());

    let mut expected = Vec::new();
    for number in 0..50 {
        append(&path, &line(number));
        expected.push(number);
        if number % 7 == 6 {
            rotate(&path, 10);
        }
        if number % 5 == 4 {
            assert_eq!(drain(&mut cursor), expected);
            expected.clear();
        }
    }
}

#[test]
fn a_writer_that_rotates_meanwhile_is_followed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    let writer = std::thread::spawn({
        let path = path.clone();
        move || {
            for number in 0..3_000 {
                append(&path, &line(number));
                if number % 15 == 14 {
                    rotate(&path, 500);
                }
            }
        }
    });
    // Several readers run, so that some of them fall far behind the writer.
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut cursor = LogCursor::from_start(&path, LogFormat::JsonLines).unwrap();
                let mut seen = Vec::new();
                while seen.len() < 3_000 {
                    let over = writer.is_finished();
                    let more = drain(&mut cursor);
                    assert!(
                        !(over && more.is_empty()),
                        "only {} lines were seen",
                        seen.len()
                    );
                    seen.extend(more);
                }
                assert_eq!(seen, (0..3_000).collect::<Vec<_>>());
            });
        }
    });
}

#[test]
fn slow_reader_continues_with_the_remaining_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    append(&path, &line(0));
    let mut cursor = LogCursor::from_start(&path, LogFormat::JsonLines).unwrap();
    assert_eq!(drain(&mut cursor), [0]);
    for number in 1..10 {
        rotate(&path, 3);
        append(&path, &line(number));
    }
    assert_eq!(drain(&mut cursor), [7, 8, 9]);
}

/// Reads with pauses in which the writer rotates the log `rotations` times. Each file has one line.
fn read_slowly(max_file: u32, compress: bool, rotations: usize) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let options = LogFile {
        path: dir.path().join("x-json.log"),
        max_size_bytes: Some(10),
        max_file,
        compress,
    };
    let mut writer = RotatedFile::open(&options).unwrap();
    let mut cursor = LogCursor::from_start(&options.path, LogFormat::JsonLines).unwrap();
    let mut seen = Vec::new();
    for number in 0..4 * rotations {
        let record = writer.begin_record().unwrap();
        record.extend_from_slice(line(number).as_bytes());
        writer.flush().unwrap();
        if number % rotations == rotations - 1 {
            let mut batch = cursor.read().unwrap();
            while !batch.at_end {
                let text = |frame: &LogFrame| String::from_utf8_lossy(&frame.data).into_owned();
                seen.extend(batch.frames.iter().map(text));
                batch = cursor.read().unwrap();
            }
        }
    }
    seen
}

#[test]
fn a_slow_follower_loses_no_line() {
    for (max_file, compress) in [(1, false), (3, false), (3, true)] {
        let seen = read_slowly(max_file, compress, 50);
        let expected: Vec<_> = (0..200).map(|number| format!("line {number}\n")).collect();
        assert_eq!(seen, expected, "max-file {max_file}, compress {compress}");
    }
}

#[test]
fn a_follower_that_is_much_too_slow_reports_missing_lines() {
    for max_file in [1, 3] {
        let seen = read_slowly(max_file, false, 500);
        let notes = seen.iter().filter(|line| line.starts_with("(lines are"));
        assert_eq!(notes.count(), 4, "{seen:?}");
        assert_eq!(seen.last().unwrap(), "line 1999\n");
    }
}

#[test]
fn a_single_file_is_read_to_its_end_after_it_was_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    append(&path, &line(0));
    let mut cursor = LogCursor::from_start(&path, LogFormat::JsonLines).unwrap();
    assert_eq!(drain(&mut cursor), [0]);
    append(&path, &line(1));
    rotate(&path, 1);
    append(&path, &line(2));
    assert_eq!(drain(&mut cursor), [1, 2]);
}

#[test]
fn missing_generation_numbers_are_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    for (number, generation) in [(0, 6), (1, 4), (2, 3), (3, 0)] {
        append(&numbered(&path, generation, false), &line(number));
    }
    let mut cursor = LogCursor::from_start(&path, LogFormat::JsonLines).unwrap();
    assert_eq!(drain(&mut cursor), [0, 1, 2, 3]);
    rotate(&path, 10);
    append(&path, &line(4));
    assert_eq!(drain(&mut cursor), [4]);
}

#[test]
fn incomplete_line_is_returned_once_complete() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    let whole = line(2);
    append(&path, &line(1));
    append(&path, &whole[..20]);
    let mut cursor = LogCursor::from_start(&path, LogFormat::JsonLines).unwrap();
    assert_eq!(drain(&mut cursor), [1]);
    append(&path, &whole[20..]);
    assert_eq!(drain(&mut cursor), [2]);
}

#[test]
fn damaged_lines_are_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    append(
        &path,
        &format!("{}garbage\n\0\0\0\n{}{{\"log\":\"torn", line(1), line(2)),
    );
    rotate(&path, 3);
    append(&path, &line(3));
    assert_eq!(
        drain(&mut LogCursor::from_start(&path, LogFormat::JsonLines).unwrap()),
        [1, 2, 3]
    );
}

#[test]
fn truncated_file_is_read_from_its_start() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    append(&path, &(line(1) + &line(2)));
    let mut cursor = LogCursor::from_start(&path, LogFormat::JsonLines).unwrap();
    assert_eq!(drain(&mut cursor), [1, 2]);
    File::options()
        .write(true)
        .truncate(true)
        .open(&path)
        .unwrap();
    append(&path, &line(3));
    assert_eq!(drain(&mut cursor), [3]);
}

#[test]
fn tail_zero_returns_only_new_records() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    append(&path, &line(1));
    let mut cursor = LogCursor::from_tail(&path, LogFormat::JsonLines, 0).unwrap();
    assert_eq!(drain(&mut cursor), Vec::<usize>::new());
    append(&path, &line(2));
    rotate(&path, 3);
    append(&path, &line(3));
    assert_eq!(drain(&mut cursor), [2, 3]);
}

#[test]
fn options_select_records() {
    let frame = LogFrame {
        output: OutputKind::Stderr,
        time: Timestamp(10),
        data: Bytes::new(),
        attributes: BTreeMap::new(),
    };
    let all = LogOptions::default();
    assert_eq!(select(&frame, &all), Some(true));
    assert_eq!(
        select(
            &frame,
            &LogOptions {
                stderr: false,
                ..all.clone()
            }
        ),
        Some(false)
    );
    assert_eq!(
        select(
            &frame,
            &LogOptions {
                since: Some(Timestamp(11)),
                ..all.clone()
            }
        ),
        Some(false)
    );
    assert_eq!(
        select(
            &frame,
            &LogOptions {
                until: Some(Timestamp(10)),
                ..all.clone()
            }
        ),
        Some(true)
    );
    assert_eq!(
        select(
            &frame,
            &LogOptions {
                until: Some(Timestamp(9)),
                ..all
            }
        ),
        None
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn tail_returns_the_last_records(
        records in prop::collection::vec((1usize..4_000, prop::bool::weighted(0.05)), 0..120),
        tail in 0usize..150,
        torn: bool,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x-json.log");
        for (number, (padding, rotated)) in records.iter().enumerate() {
            let record = line(number);
            let padded = record.replace("\\n\"", &format!("{}\\n\"", " ".repeat(*padding)));
            append(&path, &padded);
            if *rotated {
                rotate(&path, 200);
            }
        }
        if torn {
            append(&path, "{\"log\":\"half");
        }
        let all = drain(&mut LogCursor::from_start(&path, LogFormat::JsonLines).unwrap());
        prop_assert_eq!(&all, &(0..records.len()).collect::<Vec<_>>());

        let ended = drain(&mut LogCursor::from_tail(&path, LogFormat::JsonLines, tail).unwrap());
        prop_assert_eq!(ended, all[all.len().saturating_sub(tail)..].to_vec());
    }
}

#[test]
fn a_damaged_file_does_not_hide_the_next_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("container.log");
    std::fs::write(numbered(&path, 1, false), vec![0xff; 3 * BLOCK]).unwrap();
    // A record with only its text, between two copies of its length.
    let record = [b"\0\0\0\x08\x1a\x06line 7", &b"\0\0\0\x08"[..]].concat();
    std::fs::write(&path, record).unwrap();
    let mut cursor = LogCursor::from_start(&path, LogFormat::Local).unwrap();
    assert_eq!(drain(&mut cursor), [7]);
}

#[test]
fn files_from_before_since_are_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x-json.log");
    for number in 0..3 {
        rotate(&path, 10);
        append(&path, &line(number));
    }
    let oldest = File::open(numbered(&path, 2, false)).unwrap();
    oldest.set_modified(std::time::UNIX_EPOCH).unwrap();
    let options = LogOptions {
        since: Some(Timestamp::from_seconds(1000)),
        ..LogOptions::default()
    };
    let mut cursor = LogCursor::open(&path, LogFormat::JsonLines, &options).unwrap();
    assert_eq!(drain(&mut cursor), [1, 2]);
}

#[test]
fn since_skips_most_older_records_and_no_newer_one() {
    const COUNT: usize = 30_000;
    let local_record = |number: usize| {
        // The time is a varint of three bytes.
        let time = [number & 127 | 128, number >> 7 & 127 | 128, number >> 14];
        let time = time.map(|byte| u8::try_from(byte).unwrap());
        let text = format!("line {number:05}");
        let body = [b"\n\x06stdout\x10", &time[..], b"\x1a\x0a", text.as_bytes()].concat();
        let length = u32::try_from(body.len()).unwrap().to_be_bytes();
        [&length[..], &body, &length].concat()
    };
    let json = Vec::from_iter((0..COUNT).map(|number| line(number).into_bytes()));
    let local = Vec::from_iter((0..COUNT).map(local_record));
    let json_start = Timestamp::parse("2026-01-01T00:00:00Z").unwrap().0;

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    for (format, records, start) in [
        (LogFormat::JsonLines, json, json_start),
        (LogFormat::Local, local, 0),
    ] {
        let (older, newer) = records.split_at(COUNT / 3);
        std::fs::write(numbered(&path, 1, false), older.concat()).unwrap();
        std::fs::write(&path, newer.concat()).unwrap();
        for wanted in [0, 7_777, COUNT / 3, 15_000, COUNT - 1] {
            let options = LogOptions {
                since: Some(Timestamp(start + i64::try_from(wanted).unwrap())),
                ..LogOptions::default()
            };
            let read = drain(&mut LogCursor::open(&path, format, &options).unwrap());
            assert!((read[0]..read[0] + 1_000).contains(&wanted), "{format:?}");
            assert_eq!(read, Vec::from_iter(read[0]..COUNT));
        }
    }
}
