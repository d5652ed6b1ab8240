//! Turns `--cache-from` and `--cache-to` into the caches of the build.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::anyhow;
use shoal_build_client::request::CacheEntry;
use shoal_build_client::session::content::Store;
use shoal_render::output;

use crate::parse::csv;

/// Tag of a local cache without a name of its own.
const DEFAULT_TAG: &str = "latest";

/// Caches of a build, and the folders that hold local ones.
#[derive(Debug, Default)]
pub(super) struct Caches {
    pub(super) from: Vec<CacheEntry>,
    pub(super) to: Vec<CacheEntry>,
    /// Folders by the names with which the daemon asks for them.
    pub(super) stores: BTreeMap<String, Store>,
    /// Folders that the build writes, with their tags.
    written: Vec<(Store, String)>,
}

impl Caches {
    /// Reads the flags, and opens the folders of local caches.
    pub(super) fn open(from: &[String], to: &[String]) -> anyhow::Result<Self> {
        let mut caches = Self::default();
        for text in from {
            let entry = entry("--cache-from", text)?;
            caches.read(entry, text)?;
        }
        for text in to {
            let entry = entry("--cache-to", text)?;
            caches.write(entry, text)?;
        }
        Ok(caches)
    }

    fn read(&mut self, mut entry: CacheEntry, text: &str) -> anyhow::Result<()> {
        if entry.kind == "local" {
            let folder = attribute(&entry, "src", "--cache-from", text)?;
            let tag = entry.attributes.remove("tag");
            let digest = entry.attributes.get("digest").cloned();
            let found = Store::open(Path::new(&folder)).and_then(|store| {
                let tag = tag.as_deref().unwrap_or(DEFAULT_TAG);
                let digest = digest.map_or_else(|| store.digest(tag), Ok)?;
                Ok((store, digest))
            });
            let (store, digest) = match found {
                Ok(found) => found,
                // The first build of all has no cache yet.
                Err(error) => {
                    output::note(format!(
                        "WARNING: --cache-from '{text}' is not used: {error:#}"
                    ));
                    return Ok(());
                }
            };
            entry.attributes.insert("digest".to_owned(), digest);
            self.stores.insert(format!("local:{folder}"), store);
        }
        self.from.push(entry);
        Ok(())
    }

    fn write(&mut self, mut entry: CacheEntry, text: &str) -> anyhow::Result<()> {
        if entry.kind == "local" {
            let folder = attribute(&entry, "dest", "--cache-to", text)?;
            let tag = entry.attributes.remove("tag");
            let store = Store::create(Path::new(&folder))?;
            self.stores.insert(format!("local:{folder}"), store.clone());
            let tag = tag.unwrap_or_else(|| DEFAULT_TAG.to_owned());
            self.written.push((store, tag));
        }
        self.to.push(entry);
        Ok(())
    }

    /// Names the written caches in their folders, so that the next build finds them.
    pub(super) fn finish(&self, response: &BTreeMap<String, String>) -> anyhow::Result<()> {
        let Some(manifest) = response.get("cache.manifest") else {
            return Ok(());
        };
        let manifest = serde_json::from_str(manifest)?;
        for (store, tag) in &self.written {
            store.tag(&manifest, tag)?;
        }
        Ok(())
    }
}

fn attribute(entry: &CacheEntry, name: &str, flag: &str, text: &str) -> anyhow::Result<String> {
    let value = entry.attributes.get(name).cloned();
    value.ok_or_else(|| anyhow!("invalid {flag} '{text}': {name}=FOLDER is missing"))
}

/// Parses `type=…,…`, or the name of an image.
fn entry(flag: &str, text: &str) -> anyhow::Result<CacheEntry> {
    let invalid = |why: &str| anyhow!("invalid {flag} '{text}': {why}");
    let image = |name: &str| BTreeMap::from([("ref".to_owned(), name.to_owned())]);
    let mut attributes = BTreeMap::new();
    for (name, value) in csv::pairs(text).map_err(|why| invalid(&why))? {
        match value {
            Some(value) => drop(attributes.insert(name, value)),
            // Names of images contain no upper case, so nothing is lost.
            None if name == text => attributes = image(text),
            None => return Err(invalid(&format!("'{name}' must be name=value"))),
        }
    }
    let kind = attributes.remove("type");
    let kind = kind.or_else(|| (attributes == image(text)).then(|| "registry".to_owned()));
    let kind = kind.ok_or_else(|| invalid("the type is missing, such as type=registry"))?;
    if kind == "registry" && !attributes.contains_key("ref") {
        return Err(invalid("ref=IMAGE is missing"));
    }
    Ok(CacheEntry { kind, attributes })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn an_image_is_a_cache_in_its_registry() {
        let caches = Caches::open(
            &texts(&["reg.test/app:cache"]),
            &texts(&["type=inline", "type=registry,ref=a,mode=max"]),
        )
        .unwrap();
        assert_eq!(caches.from[0].kind, "registry");
        assert_eq!(caches.from[0].attributes["ref"], "reg.test/app:cache");
        assert_eq!(caches.to[0].kind, "inline");
        assert_eq!(caches.to[1].attributes["mode"], "max");
    }

    #[test]
    fn a_written_folder_can_be_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display();
        let from = texts(&[&format!("type=local,src={path}")]);
        assert!(Caches::open(&from, &[]).unwrap().from.is_empty());

        let to = texts(&[&format!("type=local,dest={path}")]);
        let caches = Caches::open(&[], &to).unwrap();
        let manifest = json!({"digest": "sha256:00", "size": 2}).to_string();
        caches
            .finish(&BTreeMap::from([("cache.manifest".to_owned(), manifest)]))
            .unwrap();

        let caches = Caches::open(&from, &[]).unwrap();
        assert_eq!(caches.from[0].attributes["digest"], "sha256:00");
        assert!(caches.stores.contains_key(&format!("local:{path}")));
    }

    #[test]
    fn wrong_caches_name_the_reason() {
        for (text, reason) in [
            ("type=local", "src=FOLDER"),
            ("type=registry", "ref=IMAGE"),
            ("a=b", "type is missing"),
            ("type=local,x", "name=value"),
        ] {
            let error = Caches::open(&texts(&[text]), &[]).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
