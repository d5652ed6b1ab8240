//! Decodes the files of a repository, as restic's design document defines them.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use aes256ctr_poly1305aes::aead::Aead;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use shoal_engine::image::digest::Hasher;

const NONCE_BYTES: usize = 16;
/// The first byte of a compressed file.
const COMPRESSED: u8 = 2;
/// Workers write these files, so their decompression has a limit. A folder with two million names fits.
const LONGEST_JSON_BYTES: u64 = 1 << 30;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Index {
    pub(crate) packs: Vec<Pack>,
    #[serde(default, rename = "supersedes")]
    _supersedes: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pack {
    pub(crate) id: String,
    pub(crate) blobs: Vec<Blob>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Blob {
    pub(crate) id: String,
    #[serde(rename = "type")]
    pub(crate) kind: BlobKind,
    offset: u32,
    length: u32,
    /// `None` unless the blob is compressed.
    pub(crate) uncompressed_length: Option<u32>,
}

impl Blob {
    /// Takes the next entry from the header of a pack.
    fn take(header: &mut &[u8], offset: u32) -> Option<Self> {
        let code = *header.split_off_first().filter(|code| **code < 4)?;
        let mut number = || Some(u32::from_le_bytes(header.split_off(..4)?.try_into().ok()?));
        Some(Self {
            kind: [BlobKind::Data, BlobKind::Tree][usize::from(code % 2)],
            offset,
            length: number()?,
            uncompressed_length: if code < 2 { None } else { Some(number()?) },
            id: header
                .split_off(..32)?
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
        })
    }

    /// Returns the place in the pack.
    pub(crate) fn range(&self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.length)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BlobKind {
    Data,
    Tree,
}

#[derive(Clone)]
pub(crate) struct MasterKey(Aes256CtrPoly1305Aes);

impl MasterKey {
    /// Reads the output of `restic cat masterkey`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let json: serde_json::Value = serde_json::from_str(text).ok()?;
        let mut key = Vec::new();
        for part in ["/encrypt", "/mac/k", "/mac/r"] {
            BASE64_STANDARD
                .decode_vec(json.pointer(part)?.as_str()?, &mut key)
                .ok()?;
        }
        Some(Self(Aes256CtrPoly1305Aes::new(&Key::from_exact_iter(key)?)))
    }

    fn decrypt(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_at_checked(NONCE_BYTES)?;
        self.0.decrypt(Nonce::from_slice(nonce), rest).ok()
    }

    /// Returns the JSON in a file that is no pack; `None` if the file is damaged.
    pub(crate) fn file<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        match &self.decrypt(sealed)?[..] {
            [COMPRESSED, rest @ ..] => decode(rest, true),
            plain => decode(plain, false),
        }
    }

    /// Returns the JSON in a blob; `None` if the blob is damaged.
    pub(crate) fn blob<T: DeserializeOwned>(
        &self,
        sealed: &[u8],
        is_compressed: bool,
    ) -> Option<T> {
        decode(&self.decrypt(sealed)?, is_compressed)
    }

    /// Returns the blobs of a pack in their order; `None` unless each has the contents that its id stands for. Blocks.
    pub(crate) fn verified_blobs(&self, pack: &File, pack_bytes: u64) -> Option<Vec<Blob>> {
        let read = |range: Range<u64>| {
            let mut bytes =
                vec![0; (range.end <= pack_bytes).then(|| range.end - range.start)? as usize];
            pack.read_exact_at(&mut bytes, range.start)
                .ok()
                .map(|()| bytes)
        };
        let end = pack_bytes.checked_sub(4)?;
        let header_bytes = u32::from_le_bytes(read(end..pack_bytes)?.try_into().ok()?);
        let header = self.decrypt(&read(end.checked_sub(header_bytes.into())?..end)?)?;

        let mut rest = &header[..];
        let mut blobs = Vec::new();
        let mut offset = 0;
        while !rest.is_empty() {
            let blob = Blob::take(&mut rest, offset)?;
            let plain = self.decrypt(&read(blob.range())?)?;
            let mut hasher = Hasher::new();
            match blob.uncompressed_length.map(u64::from) {
                None => hasher.update(&plain),
                Some(length) => {
                    let mut contents = zstd::Decoder::with_buffer(&plain[..])
                        .ok()?
                        .take(length + 1);
                    (io::copy(&mut contents, &mut hasher).ok()? == length).then_some(())?;
                }
            }
            (hasher.finish().hex() == blob.id).then_some(())?;
            offset = offset.checked_add(blob.length)?;
            blobs.push(blob);
        }
        Some(blobs)
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8], is_compressed: bool) -> Option<T> {
    if !is_compressed {
        return serde_json::from_slice(bytes).ok();
    }
    let json = zstd::Decoder::with_buffer(bytes)
        .ok()?
        .take(LONGEST_JSON_BYTES);
    serde_json::from_reader(BufReader::new(json)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(key: &MasterKey, plain: &[u8]) -> Vec<u8> {
        let nonce = [1; NONCE_BYTES];
        [&nonce[..], &key.0.encrypt(&nonce.into(), plain).unwrap()].concat()
    }

    /// A prune could keep such a blob in place of the real one.
    #[test]
    fn a_pack_cannot_pass_other_contents_off_under_the_id_of_a_blob() {
        let key = MasterKey(Aes256CtrPoly1305Aes::new(&[7; 64].into()));
        let id = [
            0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea, 0x41, 0x41, 0x40, 0xde, 0x5d, 0xae,
            0x22, 0x23, 0xb0, 0x03, 0x61, 0xa3, 0x96, 0x17, 0x7a, 0x9c, 0xb4, 0x10, 0xff, 0x61,
            0xf2, 0x00, 0x15, 0xad,
        ];
        for (contents, is_good) in [(b"abc", true), (b"abd", false)] {
            let blob = sealed(&key, &zstd::encode_all(&contents[..], 1).unwrap());
            let entry = [&[2, blob.len() as u8, 0, 0, 0, 3, 0, 0, 0][..], &id].concat();
            let header = sealed(&key, &entry);
            let pack = [&blob[..], &header, &[header.len() as u8, 0, 0, 0]].concat();
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(&pack, 0).unwrap();

            let blobs = key.verified_blobs(&file, pack.len() as u64);
            let ranges = blobs.map(|blobs| Vec::from_iter(blobs.iter().map(|one| one.range().end)));
            assert_eq!(ranges, is_good.then(|| vec![blob.len() as u64]));
        }
    }

    #[test]
    fn only_a_whole_file_under_the_master_key_is_read() {
        let part = |length| BASE64_STANDARD.encode(vec![7; length]);
        let printed =
            serde_json::json!({"encrypt": part(32), "mac": {"k": part(16), "r": part(16)}});
        let key = MasterKey::parse(&printed.to_string()).unwrap();
        assert!(MasterKey::parse(r#"{"encrypt":"QQ==","mac":{"k":"","r":""}}"#).is_none());

        let compressed = [vec![COMPRESSED], zstd::encode_all(&b"[1]"[..], 1).unwrap()].concat();
        for plain in [&b"[1]"[..], &compressed] {
            let mut sealed = sealed(&key, plain);
            assert_eq!(key.file(&sealed), Some([1]));
            sealed[NONCE_BYTES + 1] ^= 2;
            assert_eq!(key.file::<[u8; 1]>(&sealed), None);
        }
    }
}
