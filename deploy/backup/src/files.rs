//! Points that are files: the cluster's state with its images, and the writing of a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use futures::{Stream, StreamExt, TryStreamExt};
use shoal_copier::{Reserve, require_room};
use shoal_engine::image::digest::Hasher;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::ImageNameId;
use shoal_proto::object::backup::order::WriteState;
use shoal_proto::spec::RegistryAuth;
use shoal_proto::volume::NeededImage;
use tokio::io::AsyncWriteExt;

use crate::job::{Job, blocking, copy_failure};

pub const STATE_FILE: &str = "swarm.backup";
pub const IMAGES_FOLDER: &str = "images";

/// The free space is read again after so many bytes.
const CHECK_BYTES: u64 = 16 << 20;

/// Returns the name of an image's file in [`IMAGES_FOLDER`].
pub fn archive_of(image: &str, digest: &str) -> String {
    format!("{}-{digest}.tar", ImageNameId::of(image))
}

/// Returns the SHA-256 of a file. Blocks.
pub fn digest_of(path: &Path) -> io::Result<String> {
    let mut file = io::BufReader::with_capacity(1 << 20, std::fs::File::open(path)?);
    let mut hasher = Hasher::new();
    io::copy(&mut file, &mut hasher)?;
    Ok(hasher.finish().hex())
}

fn unwritable(error: io::Error) -> Failure {
    Failure::unavailable(format!(
        "cannot write the data on the node's disk: {}",
        chain(&error)
    ))
}

/// Writes the state, and the images that the folder lacks. Returns the size of all, and the images that are missing.
pub(crate) async fn of_state(
    job: &Job,
    state: WriteState,
    images: &[String],
    folder: &Path,
) -> Result<(u64, Vec<String>), Failure> {
    let archives = folder.join(IMAGES_FOLDER);
    tokio::fs::create_dir_all(&archives)
        .await
        .map_err(unwritable)?;
    let mut digests = BTreeMap::new();
    let mut gaps = Vec::new();
    for image in images {
        match save_image(job, image, &archives).await {
            Ok(digest) => drop(digests.insert(image.clone(), digest)),
            Err(failure) => gaps.push(format!("the image {image} is not in the backup: {failure}")),
        }
    }

    job.begin("writing the state");
    let path = folder.join(STATE_FILE);
    let tidy_and_write = move || {
        let wanted = digests
            .iter()
            .map(|(image, digest)| archives.join(archive_of(image, digest)));
        let wanted = BTreeSet::from_iter(wanted);
        let mut bytes = 0;
        for entry in std::fs::read_dir(&archives)? {
            let entry = entry?;
            match wanted.contains(&entry.path()) {
                true => bytes += entry.metadata()?.len(),
                false => std::fs::remove_file(entry.path())?,
            }
        }
        let file = std::fs::File::create(path)?;
        state.0(&file, digests)?;
        Ok(bytes + file.metadata()?.len())
    };
    Ok((
        blocking(|| tidy_and_write().map_err(unwritable)).await?,
        gaps,
    ))
}

/// Returns the digest of the archive.
async fn save_image(job: &Job, image: &str, folder: &Path) -> Result<String, Failure> {
    // Only a name with a digest stands for the same image as in the last backup.
    let prefix = format!("{}-", ImageNameId::of(image));
    let mut files = tokio::fs::read_dir(folder).await.map_err(unwritable)?;
    while let Some(file) = files
        .next_entry()
        .await
        .map_err(unwritable)?
        .filter(|_| image.contains('@'))
    {
        let name = file.file_name().display().to_string();
        if let Some(digest) = name
            .strip_prefix(&prefix)
            .and_then(|rest| rest.strip_suffix(".tar"))
        {
            return Ok(digest.to_owned());
        }
    }

    let needed = NeededImage {
        name: image.to_owned(),
        auth: RegistryAuth::default(),
    };
    job.obtain(&needed).await?;
    job.begin(format!("saving the image {image}"));
    let archive = job.engine.images().save(&[needed.name], None).await?;
    let path = folder.join("new");
    write(
        job,
        archive.map_err(|error| Failure::internal(&error)),
        &path,
    )
    .await?;

    let image = image.to_owned();
    let name = move || {
        let digest = digest_of(&path)?;
        std::fs::rename(&path, path.with_file_name(archive_of(&image, &digest)))?;
        Ok(digest)
    };
    blocking(move || name().map_err(unwritable)).await
}

/// Gives the file its name only when it is whole, and never takes the disk's reserve.
pub(crate) async fn write(
    job: &Job,
    pieces: impl Stream<Item = Result<impl AsRef<[u8]>, Failure>>,
    path: &Path,
) -> Result<u64, Failure> {
    let partial = path.with_extension("partial");
    let writing = async {
        let mut pieces = std::pin::pin!(pieces);
        let file = tokio::fs::File::create(&partial)
            .await
            .map_err(unwritable)?;
        let mut file = tokio::io::BufWriter::with_capacity(1 << 20, file);
        let mut bytes = 0;
        let mut allowed = 0;
        while let Some(piece) = pieces.next().await {
            let piece = piece?;
            bytes += piece.as_ref().len() as u64;
            if bytes > allowed {
                require_room(path.parent().unwrap_or(path), CHECK_BYTES, Reserve::Large)
                    .map_err(copy_failure)?;
                allowed = bytes + CHECK_BYTES;
            }
            file.write_all(piece.as_ref()).await.map_err(unwritable)?;
            job.status.advance(bytes, 0);
        }
        file.flush().await.map_err(unwritable)?;
        file.get_ref().sync_all().await.map_err(unwritable)?;
        tokio::fs::rename(&partial, path)
            .await
            .map_err(unwritable)?;
        Ok(bytes)
    };

    let written = job.unless_cancelled(writing).await;
    if written.is_err() {
        drop(tokio::fs::remove_file(&partial).await);
    }
    written
}
