//! Reads restic's errors, and tells damage from other failures.
//!
//! ## Design notes
//! Restic calls a repository damaged after any error, also after a lost connection. So only the messages that are known
//! to prove a fault count, and all others leave a plain failure.

use std::collections::BTreeSet;

use crate::folder::is_id;
use crate::restic::message_of;

/// The words in which folders and S3 say that a file or its end is missing.
const ABSENT: [&str; 5] = [
    "no such file",
    "does not exist",
    "too short",
    "too-short",
    "not satisfiable",
];
/// The words for a blob that has arrived with wrong contents.
const CORRUPT: [&str; 3] = [
    "ciphertext verification failed",
    "wrong data returned",
    "decompressing blob",
];

/// Each has the id of its file or blob, or as much of it as restic shows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    MissingPack(String),
    /// Also has the present size.
    CutPack(String, u64),
    CorruptPack(String),
    CorruptIndex(String),
    CorruptSnapshot(String),
    CorruptBlob(String),
    /// A snapshot needs a blob that the index lacks.
    UnlistedBlob(String),
}

impl Fault {
    /// Returns whether a reader can also see this fault in a sound repository, beside a prune. A prune removes files,
    /// but changes none.
    pub(crate) fn needs_confirmation(&self) -> bool {
        matches!(self, Self::MissingPack(_) | Self::UnlistedBlob(_))
    }

    fn of(message: &str) -> Option<Self> {
        if let Some(id) = id_after(message, "pack ").filter(|id| is_id(id)) {
            let rest = message.strip_prefix("pack ")?.strip_prefix(&id)?;
            return Self::of_pack(id, rest);
        }
        if message.ends_with("): invalid data returned") {
            let index = id_after(message, "<index/").map(Self::CorruptIndex);
            return index.or_else(|| id_after(message, "<snapshot/").map(Self::CorruptSnapshot));
        }
        if CORRUPT.iter().any(|words| message.contains(words)) {
            let id = id_after(message, "blob <data/").or_else(|| id_after(message, "blob <tree/"));
            return id.map(Self::CorruptBlob);
        }
        let unlisted = (message.strip_suffix(" not found in repository"))
            .or_else(|| message.strip_suffix(" not found in index"))?;
        let id = unlisted.rsplit(' ').next().filter(|id| is_id(id))?;
        Some(Self::UnlistedBlob(id.to_owned()))
    }

    fn of_pack(id: String, rest: &str) -> Option<Self> {
        if let Some(sizes) = rest.strip_prefix(": unexpected file size: got ") {
            return Some(Self::CutPack(id, sizes.split(',').next()?.parse().ok()?));
        }
        if rest == ": does not exist" {
            return Some(Self::MissingPack(id));
        }
        let is_corrupt = rest.starts_with(" contains ") && !rest.contains("download error");
        is_corrupt.then_some(Self::CorruptPack(id))
    }

    fn describe(&self) -> String {
        let (noun, id, state) = match self {
            Self::MissingPack(id) => ("data file", id, "is missing"),
            Self::CutPack(id, _) => ("data file", id, "has a wrong size"),
            Self::CorruptPack(id) => ("data file", id, "is corrupt"),
            Self::CorruptIndex(id) => ("index file", id, "is corrupt"),
            Self::CorruptSnapshot(id) => ("snapshot file", id, "is corrupt"),
            Self::CorruptBlob(id) => ("chunk", id, "is corrupt"),
            Self::UnlistedBlob(id) => ("chunk", id, "is missing in the index"),
        };
        format!("the {noun} {id:.8} {state}")
    }
}

/// Returns the hexadecimal digits behind the first `words`.
fn id_after(message: &str, words: &str) -> Option<String> {
    let digits = message.split_once(words)?.1.chars();
    let id = String::from_iter(digits.take_while(char::is_ascii_hexdigit));
    (!id.is_empty()).then_some(id)
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) faults: BTreeSet<Fault>,
    /// The whole ids of the corrupt blobs in corrupt packs.
    pub(crate) corrupt_blobs: BTreeSet<String>,
    /// Whether restic has asked in vain for data. Only a check tells whether that is damage.
    pub(crate) has_missed_data: bool,
    /// The first error that has left the state of a file unknown; `None` if the target has always answered.
    pub(crate) read_error: Option<String>,
}

impl Findings {
    /// `messages` is standard error of a command with `--json`. Its plain lines only tell of single attempts.
    pub(crate) fn of(messages: &str) -> Self {
        let mut findings = Self::default();
        for line in messages.lines().filter(|line| line.starts_with('{')) {
            findings.add(message_of(line).trim());
        }
        findings
    }

    fn add(&mut self, message: &str) {
        if let Some(fault) = Fault::of(message) {
            if matches!(fault, Fault::CorruptPack(_)) {
                let ids = message
                    .split("blob ")
                    .filter_map(|rest| rest.split(':').next());
                self.corrupt_blobs
                    .extend(ids.filter(|id| is_id(id)).map(str::to_owned));
            }
            self.has_missed_data |= fault.needs_confirmation();
            self.faults.insert(fault);
        } else if message.contains("download error") || message.contains("ReadFull(<") {
            if ABSENT.iter().any(|words| message.contains(words)) {
                self.has_missed_data = true;
            } else if self.read_error.is_none() {
                self.read_error = Some(message.to_owned());
            }
        } else if message.contains("Unknown blob") {
            self.has_missed_data = true;
        }
    }

    /// Drops the faults that a prune can feign, unless a later run has found them, too. A prune removes a file only
    /// after the snapshots and the index have ceased to name it, so a later run does not miss the same file.
    pub(crate) fn confirm(&mut self, later: &Self) {
        let holds = |fault: &Fault| !fault.needs_confirmation() || later.faults.contains(fault);
        self.faults.retain(holds);
    }

    /// Names the first fault; `None` if there is none.
    pub(crate) fn describe(&self) -> Option<String> {
        let first = self.faults.first()?.describe();
        Some(match self.faults.len() {
            1 => first,
            count => format!("{first} (the first of {count} faults)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "cf5de2fe9692893ced140f61f8e2c3ba6ad7fdb9ac136a09852161c13d7ecc0a";
    const BLOB: &str =
        "decrypting blob <data/f225d01c> from cf5de2fe failed: ciphertext verification failed";

    /// The messages are those of restic 0.18.1.
    fn found(message: &str) -> Findings {
        let message = message.replace("ID", ID).replace("BLOB", BLOB) + "\n";
        Findings::of(&serde_json::json!({"message_type": "error", "message": message}).to_string())
    }

    #[test]
    fn each_kind_of_damage_is_named() {
        for (message, told) in [
            ("pack ID: does not exist", "data file cf5de2fe is missing"),
            (
                "pack ID: unexpected file size: got 20, expected 30",
                "data file cf5de2fe has a wrong size",
            ),
            (
                "pack ID contains 1 errors: [unexpected pack id ID]",
                "data file cf5de2fe is corrupt",
            ),
            ("  BLOB", "chunk f225d01c is corrupt"),
            (
                "  id ID not found in repository",
                "chunk cf5de2fe is missing in the index",
            ),
            (
                "  tree ID: file \"big\" blob ID not found in index",
                "chunk cf5de2fe is missing in the index",
            ),
            (
                "LoadRaw(<index/19fce98140>): invalid data returned",
                "index file 19fce981 is corrupt",
            ),
            (
                "error: LoadRaw(<snapshot/ce6ed83ee8>): invalid data returned",
                "snapshot file ce6ed83e is corrupt",
            ),
        ] {
            assert_eq!(found(message).describe(), Some(format!("the {told}")));
        }
    }

    #[test]
    fn a_corrupt_pack_names_its_lost_blobs() {
        let findings = found("pack ID contains 2 errors: [blob ID: BLOB unexpected pack id 899a]");
        assert_eq!(Vec::from_iter(findings.corrupt_blobs), [ID]);
    }

    #[test]
    fn a_failing_server_or_disk_is_no_damage() {
        for message in [
            "download error: dial tcp 192.0.2.1:443: connect: connection refused",
            "pack ID contains 1 errors: [partial download error: unexpected EOF]",
            "  ReadFull(<data/7460efc88e>): 503 Service Unavailable",
        ] {
            let findings = found(message);
            assert!(findings.faults.is_empty() && findings.read_error.is_some());
        }
        for message in [
            "Fatal: repository contains errors",
            "Fatal: wrong password or no key found",
            "write /data/db/rows: no space left on device",
            "lchown /data/db/rows: no such file or directory",
            "error: error loading index ID: open index/ID: no such file or directory",
        ] {
            let findings = found(message);
            assert!(findings.faults.is_empty() && !findings.has_missed_data);
        }
    }

    #[test]
    fn missing_data_is_damage_only_if_a_later_run_misses_it_too() {
        let restore = found("ReadFull(<data/cf5de2fe96>): The specified key does not exist.");
        assert!(restore.has_missed_data && restore.faults.is_empty());

        let mut first = found("pack ID: does not exist");
        first.confirm(&found("pack ID: does not exist"));
        assert_eq!(first.faults.len(), 1);
        first.confirm(&found(&format!("pack {}: does not exist", "a".repeat(64))));
        assert!(first.faults.is_empty());

        let mut corrupt = found("BLOB");
        corrupt.confirm(&Findings::default());
        assert_eq!(corrupt.faults.len(), 1);
    }
}
