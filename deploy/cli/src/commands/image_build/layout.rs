//! [`Layout`], the folder of `--output type=oci,tar=false`.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_build_client::request::Export;
use shoal_build_client::session::content::Store;
use shoal_build_client::session::outputs::Target;
use shoal_cli_client::image_name::Name;
use shoal_proto::syntax::boolean;

/// An OCI layout. The daemon writes the contents, and the client writes the index.
#[derive(Debug)]
pub(super) struct Layout {
    store: Store,
    tags: Vec<String>,
}

impl Layout {
    /// Creates the folder of the export that is a layout. Returns `None` if there is no such export.
    pub(super) fn create(exports: &mut [Export]) -> anyhow::Result<Option<Self>> {
        let mut layouts = exports.iter_mut().filter(|export| is_layout(export));
        let Some(export) = layouts.next() else {
            return Ok(None);
        };
        if layouts.next().is_some() {
            bail!("only one --output can have tar=false");
        }
        let Some(Target::File(folder)) = export.target.take() else {
            bail!("an --output with tar=false needs dest=FOLDER");
        };

        let tag = |name: &str| Name::parse(name).or_latest().version().to_owned();
        let tags = match export.attributes.get("name") {
            Some(names) => names.split(',').map(tag).collect(),
            None => vec!["latest".to_owned()],
        };
        let store = Store::create(&folder)?;
        Ok(Some(Self { store, tags }))
    }

    /// Returns the folder, and the name with which the daemon asks for it.
    pub(super) fn store(&self) -> (String, Store) {
        ("export".to_owned(), self.store.clone())
    }

    /// Adds the built image to the index.
    pub(super) fn finish(&self, response: &BTreeMap<String, String>) -> anyhow::Result<()> {
        let descriptor = response.get("containerimage.descriptor");
        let descriptor = descriptor.context("the daemon has not described the built image")?;
        let descriptor = serde_json::from_slice(&STANDARD.decode(descriptor)?)?;
        self.tags
            .iter()
            .try_for_each(|tag| self.store.tag(&descriptor, tag))
    }
}

fn is_layout(export: &Export) -> bool {
    let tar = export.attributes.get("tar").map(|tar| tar.to_lowercase());
    ["oci", "docker"].contains(&export.kind.as_str())
        && tar.as_deref().and_then(boolean::parse) == Some(false)
}
