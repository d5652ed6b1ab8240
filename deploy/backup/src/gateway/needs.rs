//! Finds the parts of packs that one snapshot consists of.
//!
//! ## Design notes
//! The indexes are read twice, so that memory grows with the folders of the repository and the blobs of the snapshot,
//! but not with the data of other backups. Damage is passed over, because restic then meets and reports it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use serde::Deserialize;
use shoal_proto::error::Failure;

use crate::bucket::Bucket;
use crate::folder::is_id;
use crate::format::{Blob, BlobKind, Index};
use crate::job::blocking;
use crate::reader::{AT_ONCE, Reader, unless_missing};

/// Half of a blob's id. No one can find another blob with the same half.
type Id = u128;
/// In order.
pub(super) type Ranges = Arc<[Range<u64>]>;

#[derive(Default)]
pub(super) struct Needs(HashMap<Arc<str>, Ranges>);

#[derive(Clone)]
struct Place {
    pack: Arc<str>,
    range: Range<u64>,
    is_compressed: bool,
}

#[derive(Deserialize)]
struct Tree {
    nodes: Option<Vec<Node>>,
}

#[derive(Deserialize)]
struct Node {
    subtree: Option<String>,
    content: Option<Vec<String>>,
}

fn short(id: &str) -> Option<Id> {
    Id::from_str_radix(id.get(..32)?, 16).ok()
}

pub(super) fn pack_path(id: &str) -> String {
    format!("data/{id:.2}/{id}")
}

impl Needs {
    /// `root` is the snapshot's folder. Without `has_contents`, only the folders count.
    pub(super) async fn of(
        reader: &Reader,
        bucket: &Bucket,
        root: &str,
        has_contents: bool,
    ) -> Result<Self, Failure> {
        let mut trees = HashMap::<Id, Vec<Place>>::new();
        each_blob(reader, BlobKind::Tree, |id, place| {
            trees.entry(id).or_default().push(place)
        })
        .await?;

        let mut packs = HashMap::<_, Vec<_>>::new();
        let mut allow = |place: Place| packs.entry(place.pack).or_default().push(place.range);
        let mut contents = HashSet::new();
        let mut level = Vec::from_iter(short(root));
        while !level.is_empty() {
            let mut by_pack = BTreeMap::<_, Vec<_>>::new();
            for place in level.drain(..).filter_map(|id| trees.remove(&id)).flatten() {
                by_pack
                    .entry(Arc::clone(&place.pack))
                    .or_default()
                    .push(place.clone());
                allow(place);
            }
            let reads = Vec::from_iter(
                by_pack
                    .into_values()
                    .map(|places| read_nodes(reader, bucket, places)),
            );
            let mut reads = stream::iter(reads).buffer_unordered(AT_ONCE);
            while let Some(nodes) = reads.next().await {
                for node in nodes? {
                    level.extend(node.subtree.as_deref().and_then(short));
                    let blobs = node.content.iter().flatten().filter(|_| has_contents);
                    contents.extend(blobs.filter_map(|id| short(id)));
                }
            }
        }

        drop(trees);
        if has_contents {
            let take = |id, place| {
                if contents.contains(&id) {
                    allow(place);
                }
            };
            each_blob(reader, BlobKind::Data, take).await?;
        }
        let sorted = packs.into_iter().map(|(pack, mut ranges)| {
            ranges.sort_by_key(|range| range.start);
            (pack, ranges.into())
        });
        Ok(Self(sorted.collect()))
    }

    /// Returns `None` if the snapshot needs nothing of the pack.
    pub(super) fn in_pack(&self, id: &str) -> Option<Ranges> {
        self.0.get(id).cloned()
    }
}

async fn each_blob(
    reader: &Reader,
    kind: BlobKind,
    mut take: impl FnMut(Id, Place),
) -> Result<(), Failure> {
    let ids = reader.indexes().await?.into_iter();
    let reads = Vec::from_iter(ids.map(|id| reader.file::<Index>(format!("index/{id}"))));
    let mut files = stream::iter(reads).buffer_unordered(AT_ONCE);
    while let Some(index) = files.next().await {
        for pack in index?
            .into_iter()
            .flat_map(|index| index.packs)
            .filter(|pack| is_id(&pack.id))
        {
            let name = Arc::<str>::from(pack.id);
            for blob in pack.blobs.into_iter().filter(|blob| blob.kind == kind) {
                if let Some(id) = short(&blob.id) {
                    take(id, place_of(&name, &blob));
                }
            }
        }
    }
    Ok(())
}

fn place_of(pack: &Arc<str>, blob: &Blob) -> Place {
    Place {
        pack: Arc::clone(pack),
        range: blob.range(),
        is_compressed: blob.uncompressed_length.is_some(),
    }
}

/// Returns the entries of some folders in one pack.
async fn read_nodes(
    reader: &Reader,
    bucket: &Bucket,
    places: Vec<Place>,
) -> Result<Vec<Node>, Failure> {
    let start = places
        .iter()
        .map(|place| place.range.start)
        .min()
        .unwrap_or(0);
    let end = places
        .iter()
        .map(|place| place.range.end)
        .max()
        .unwrap_or(0);
    let range = format!("bytes={start}-{}", end.saturating_sub(1));
    let bytes = bucket.read(&pack_path(&places[0].pack), Some(&range)).await;
    let bytes = unless_missing(bytes)?.unwrap_or_default();

    let key = reader.key().clone();
    let nodes_of = move |place: Place| {
        let sealed =
            bytes.get((place.range.start - start) as usize..(place.range.end - start) as usize)?;
        key.blob::<Tree>(sealed, place.is_compressed)?.nodes
    };
    blocking(move || Ok(places.into_iter().filter_map(nodes_of).flatten().collect())).await
}

/// Returns the first byte of the one range in HTTP's header, and the header for the bucket.
pub(super) fn parse_range(header: &str) -> Option<(u64, String)> {
    let (start, end) = header.strip_prefix("bytes=")?.split_once('-')?;
    let start: u64 = start.parse().ok()?;
    let end = match end {
        "" => String::new(),
        end => end.parse::<u64>().ok()?.to_string(),
    };
    Some((start, format!("bytes={start}-{end}")))
}

/// Returns a chunk that begins at `offset` of its pack, with zeros outside the ranges.
pub(super) fn masked(chunk: &[u8], offset: u64, ranges: &[Range<u64>]) -> Bytes {
    let mut shown = BytesMut::zeroed(chunk.len());
    let inside = |position: u64| position.saturating_sub(offset).min(chunk.len() as u64) as usize;
    let first = ranges.partition_point(|range| range.end <= offset);
    for range in ranges[first..]
        .iter()
        .take_while(|range| inside(range.start) < chunk.len())
    {
        let part = inside(range.start)..inside(range.end);
        shown[part.clone()].copy_from_slice(&chunk[part]);
    }
    shown.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_needed_bytes_of_a_pack_are_sent_however_it_arrives() {
        let pack = b"abcdefghij";
        for size in 1..=pack.len() {
            let chunks = pack.chunks(size).zip((0..).step_by(size));
            let sent =
                chunks.flat_map(|(chunk, offset)| masked(chunk, offset, &[1..3, 3..4, 8..20]));
            assert_eq!(Vec::from_iter(sent), b"\0bcd\0\0\0\0ij");
        }
    }

    #[test]
    fn a_range_has_a_start_that_the_mask_can_count_from() {
        assert_eq!(parse_range("bytes=+7-"), Some((7, "bytes=7-".to_owned())));
        for bad in ["bytes=-7", "bytes=0-1,5-9", "7-9"] {
            assert_eq!(parse_range(bad), None, "{bad}");
        }
    }
}
