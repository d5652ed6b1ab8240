//! `SOURCE_DATE_EPOCH`: limits the times of files, so that two builds give the same bytes.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::sync::Arc;

use shoal_image::layer::{LayerError, LayerPin, LayerStore};
use shoal_image::tar::write::{END, header, padding};
use shoal_image::tar::{NoTap, TarReader};
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::Failure;

use crate::tree::Digests;
use crate::{BuildError, Tree};

/// Size in bytes of the buffers between the threads.
const BUFFER: usize = 256 << 10;

/// Returns the same files without times after `epoch`, in seconds. Layers of base images stay as they are.
pub(super) fn limit_times(
    images: &ImageStore,
    known: &Digests,
    tree: &Tree,
    epoch: i64,
) -> Result<Tree, BuildError> {
    let Tree::Layers(layers) = tree else {
        return Err(BuildError::invalid("an image must consist of layers"));
    };
    let layers = layers.iter().map(|layer| {
        let record = layer.record();
        if record.created.is_none() || record.entries == 0 {
            return Ok(Arc::clone(layer));
        }
        let store = images.layers();
        let key = Digest::of(format!("epoch {epoch} {}", record.digest).as_bytes());
        let pin = known
            .derived(&key)
            .and_then(|digest| store.pin_intact(&digest));
        let pin = match pin {
            Some(pin) => pin,
            None => rewrite(store, &record.digest, epoch).map_err(Failure::from)?,
        };
        known.note_derived(key, pin.record().digest);
        Ok(Arc::new(pin))
    });
    layers.collect()
}

/// Unpacks the archive of a layer again, with other times.
fn rewrite(store: &Arc<LayerStore>, layer: &Digest, epoch: i64) -> Result<LayerPin, LayerError> {
    let (old, old_writer) = io::pipe()?;
    let (new, new_writer) = io::pipe()?;
    std::thread::scope(|scope| {
        // If a thread fails, the next one notices that the archive ends too early.
        let reading = scope.spawn(move || {
            let mut output = BufWriter::with_capacity(BUFFER, old_writer);
            store.write_tar(layer, &mut output)?;
            Ok::<_, LayerError>(output.flush()?)
        });
        let changing = scope.spawn(move || {
            let mut output = BufWriter::with_capacity(BUFFER, new_writer);
            change(old, &mut output, epoch)?;
            output.flush()
        });
        let added = store.add(BufReader::with_capacity(BUFFER, new), None);
        let failed = || io::Error::other("a thread that changes times has failed");
        changing.join().unwrap_or_else(|_| Err(failed()))?;
        reading.join().unwrap_or_else(|_| Err(failed().into()))?;
        added
    })
}

fn change(source: impl Read, output: &mut impl Write, epoch: i64) -> io::Result<()> {
    let source = BufReader::with_capacity(BUFFER, source);
    let mut reader = TarReader::new(source, NoTap);
    while let Some(mut entry) = reader.next_entry().map_err(io::Error::other)? {
        if entry.modified.0 > epoch {
            entry.modified = (epoch.max(0), 0);
        }
        output.write_all(&header(&entry))?;
        let mut left = reader.content_left();
        while left > 0 {
            let part = reader.fill_content().map_err(io::Error::other)?;
            if part.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            output.write_all(part)?;
            let length = part.len();
            reader.consume(length);
            left -= length as u64;
        }
        output.write_all(padding(entry.size))?;
    }
    reader.drain().map_err(io::Error::other)?;
    output.write_all(&END)
}

#[cfg(test)]
mod tests {
    use shoal_image::ImageStoreOptions;
    use shoal_image::store::workspace::Workspace;
    use shoal_kit::clock::SystemClock;

    use super::*;

    #[test]
    fn builds_at_different_times_give_the_same_layer() {
        let host = tempfile::tempdir().unwrap();
        let images = ImageStore::open(ImageStoreOptions {
            root: host.path().join("image"),
            clock: Arc::new(SystemClock),
        })
        .unwrap();
        let known = Digests::default();
        let build = |time: i64| {
            let mut workspace = Workspace::new(&images, &[]).unwrap();
            let root = workspace.root().unwrap();
            for (name, time) in [("new", time), ("old", 1000)] {
                let mut file = root.create_file(name.as_ref(), 0o644).unwrap();
                file.write_all(&[7; 1000]).unwrap();
                shoal_engine_sys::fs::set_times(&file, (time, 0)).unwrap();
            }
            Tree::empty().with(Some(workspace.finish().unwrap()))
        };
        let built = [1_700_000_000, 1_700_000_001].map(build);
        assert_ne!(built[0].layers(), built[1].layers());
        let limited = built
            .each_ref()
            .map(|tree| limit_times(&images, &known, tree, 5000).unwrap());
        assert_eq!(limited[0].layers(), limited[1].layers());
        let view = limited[0].open(&images).unwrap();
        let time = |name: &str| {
            let found = view.directory().stat(name.as_ref()).unwrap().unwrap();
            found.modified.0
        };
        assert_eq!([time("new"), time("old")], [5000, 1000]);
        let again = limit_times(&images, &known, &built[0], 5000).unwrap();
        assert_eq!(again.layers(), limited[0].layers());
    }
}
