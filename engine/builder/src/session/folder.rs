//! Receiving folders of the client.

use std::sync::Arc;

use form_urlencoded::byte_serialize;
use shoal_image::Digest;
use shoal_image::digest::Hasher;
use tonic::metadata::{Ascii, MetadataKey, MetadataMap, MetadataValue};

use super::folder_cache::{CachedCopy, FolderKey, Reading};
use super::listing::Listing;
use super::{Session, receive};
use crate::tree::Folder;
use crate::{BuildError, Services, Tree};

/// A folder of the client to receive.
#[derive(Debug, Clone, Default)]
pub struct FolderRequest {
    /// Name of the folder, such as `context` or `dockerfile`.
    pub name: String,
    /// Part of the key of the cached copy.
    pub shared_key_hint: String,
    /// Paths of which the client sends the targets, too, if they are symbolic links.
    pub follow_paths: Vec<String>,
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    /// Whether the client sends all files again, also large ones that seem to be unchanged.
    pub sends_all: bool,
    /// Gets a list of the folder instead of its files, except for those that match these patterns.
    pub lists_except: Option<Vec<String>>,
}

impl FolderRequest {
    /// Returns the lists that the client gets, with their names.
    fn lists(&self) -> [(&'static str, &[String]); 3] {
        [
            ("followpaths", &self.follow_paths),
            ("include-patterns", &self.include),
            ("exclude-patterns", &self.exclude),
        ]
    }

    /// Returns the key of the cached copy.
    fn key(&self, shared_key: &str) -> FolderKey {
        let lists = self.lists();
        let listed = self.lists_except.as_deref();
        let listed = listed.map(|except| ("except", except));
        let patterns = lists.into_iter().chain(listed).flat_map(|(name, list)| {
            let texts = list.iter().map(String::as_str);
            [name].into_iter().chain(texts).chain([""])
        });
        FolderKey {
            folder: digest_of([shared_key, &self.name, &self.shared_key_hint]),
            patterns: digest_of(patterns),
        }
    }

    fn metadata(&self) -> Result<MetadataMap, BuildError> {
        let mut metadata = MetadataMap::new();
        let name = std::slice::from_ref(&self.name);
        for (key, values) in [("dir-name", name)].into_iter().chain(self.lists()) {
            add_texts(&mut metadata, key, values)?;
        }
        Ok(metadata)
    }
}

fn digest_of<'a>(texts: impl IntoIterator<Item = &'a str>) -> Digest {
    let mut hasher = Hasher::new();
    for text in texts {
        hasher.update(&(text.len() as u64).to_le_bytes());
        hasher.update(text.as_bytes());
    }
    hasher.finish()
}

/// Adds texts to the metadata of a request. Clients decode them if a second field says so, because a header
/// holds only printable ASCII.
fn add_texts(
    metadata: &mut MetadataMap,
    key: &'static str,
    texts: &[String],
) -> Result<(), BuildError> {
    let is_plain = |text: &String| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    // Spaces at the ends of a header's value get lost.
    let is_trimmed = |text: &String| text.trim().len() == text.len();
    let is_encoded = !texts.iter().all(|text| is_plain(text) && is_trimmed(text));
    for text in texts {
        let value = if is_encoded {
            byte_serialize(text.as_bytes()).collect()
        } else {
            text.clone()
        };
        let value = MetadataValue::<Ascii>::try_from(value)
            .map_err(|_| BuildError::invalid(format!("{text:?} cannot be sent to the client")))?;
        metadata.append(key, value);
    }
    if is_encoded {
        let marker = MetadataKey::from_bytes(format!("{key}-encoded").as_bytes())
            .map_err(|_| BuildError::invalid(format!("{key:?} is no name of a header")))?;
        metadata.insert(marker, MetadataValue::from_static("1"));
    }
    Ok(())
}

impl Session {
    /// Receives a folder. Large files that the last transfer with the same key has left here are not sent
    /// again if their size, mode and time are unchanged. `on_bytes` gets the number of all bytes received so
    /// far.
    ///
    /// # Errors
    /// Fails if the client ends, has no such folder, or sends nonsense.
    pub async fn folder(
        &self,
        services: &Services,
        request: FolderRequest,
        on_bytes: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Tree, BuildError> {
        // Without a key, the client does not want its folders to be shared with others.
        let shared_key = if self.offer.shared_key.is_empty() {
            &self.offer.id
        } else {
            &self.offer.shared_key
        };
        let order = receive::Transfer {
            key: request.key(shared_key),
            name: request.name.clone(),
            // A changed list can have the same size, and it has no time.
            sends_all: request.sends_all || request.lists_except.is_some(),
            listing: request
                .lists_except
                .as_deref()
                .map(Listing::new)
                .transpose()?,
            metadata: request.metadata()?,
        };
        let folders = Arc::clone(services.sessions.folders());
        let copy = self
            .wait(receive::receive(
                self.caller.clone(),
                folders,
                order,
                on_bytes,
            ))
            .await?;
        Ok(as_tree(copy))
    }
}

fn as_tree(copy: Arc<CachedCopy>) -> Tree {
    Tree::Folder(Arc::new(Folder {
        path: copy.files(),
        digest: copy.digest(),
        lease: Box::new(Reading::new(copy)),
    }))
}
