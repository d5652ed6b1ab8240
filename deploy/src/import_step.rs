//! The steps of `shoal swarm import` that run on a machine, as root.
//!
//! ## Design notes
//! A volume is copied into a staging volume. After the last pass, one `rename` puts the data in
//! place of the new volume's empty folder. The kernel refuses that for a folder with files, so no
//! step can overwrite data. Docker's folder is only read.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Subcommand};
use serde_json::json;
use shoal_api_types::{Labels, Volume, from_slice};
use shoal_cli::create_image;
use shoal_cli_client::{Client, Endpoint, is_not_found};
use shoal_copier::{Control, Pass, Target, mirror};
use shoal_engine_sys::fs::{Directory, replace_file};
use shoal_fleet::import::images::copy_image;
use shoal_provision::import::{Container, Journal, SECRET_READER};
use shoal_provision::layout::SOCKET;
use shoal_render::output;

use crate::daemon::lost_defaults;

/// Folder in the data root.
const FOLDER: &str = "import";
const JOURNAL: &str = "journal.json";
/// Label of a copied volume, with the id of its cutover.
const CUTOVER_LABEL: &str = "shoal-import.cutover";
const STAGING_LABEL: &str = "shoal-import.staging";
/// Time after which the reader of secrets exits, if its client is gone.
const READER_LIFE: Duration = Duration::from_secs(600);

/// Run a step of 'shoal swarm import' on this machine
#[derive(Debug, Args)]
pub(crate) struct ImportStepArgs {
    /// Socket of dockerd
    #[arg(long, value_name = "PATH", default_value = "/var/run/docker.sock")]
    docker: PathBuf,
    #[command(subcommand)]
    step: Step,
}

#[derive(Debug, Subcommand)]
enum Step {
    /// Print the journal
    #[command(after_help = "Example:\n  shoal import-step read-journal")]
    ReadJournal,
    /// Store the journal from STDIN
    #[command(after_help = "Example:\n  shoal import-step write-journal < journal.json")]
    WriteJournal,
    /// Print the options of dockerd for tasks that Shoal's daemon lacks
    #[command(after_help = "Example:\n  shoal import-step lost-defaults")]
    LostDefaults,
    /// Copy an image from Docker
    #[command(after_help = "Example:\n  shoal import-step copy-image app:1")]
    CopyImage { image: String },
    /// Copy a volume from Docker
    #[command(after_help = "Example:\n  shoal import-step copy-volume shop_rows")]
    CopyVolume {
        name: String,
        /// Verify the copy, and give it the volume's name and this id of a cutover
        #[arg(long, value_name = "ID")]
        last: Option<String>,
    },
    /// Create the image in Docker whose containers mount secrets
    #[command(after_help = "Example:\n  shoal import-step create-reader")]
    CreateReader,
    /// Wait, as the program of that image
    #[command(after_help = "Example:\n  shoal import-step wait")]
    Wait,
}

impl ImportStepArgs {
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        let docker = Client::new(Endpoint::Unix(self.docker));
        let shoal = Client::new(Endpoint::Unix(SOCKET.into()));
        match self.step {
            Step::ReadJournal => {
                let journal = read_journal(&folder(&shoal).await?)?;
                output::exact_line(serde_json::to_string(&journal)?)
            }
            Step::WriteJournal => {
                let mut text = Vec::new();
                io::stdin().read_to_end(&mut text)?;
                write_journal(&folder(&shoal).await?, &text)
            }
            Step::LostDefaults => lost_defaults()?.into_iter().try_for_each(output::line),
            Step::CopyImage { image } => copy_image(&docker, &shoal, &image).await,
            Step::CopyVolume { name, last } => copy_volume(&docker, &shoal, &name, last).await,
            Step::CreateReader => create_reader(&docker).await,
            Step::Wait => {
                tokio::time::sleep(READER_LIFE).await;
                Ok(())
            }
        }
    }
}

async fn folder(shoal: &Client) -> anyhow::Result<PathBuf> {
    let info = shoal.fetch("/info").await?;
    let root = info["DockerRootDir"].as_str();
    Ok(Path::new(root.context("the daemon names no data root")?).join(FOLDER))
}

/// Creates the folder, and waits for the step that holds the lock. A step outlives a killed client.
fn lock(folder: &Path, name: &str) -> anyhow::Result<File> {
    let locked = || {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
        let file = File::create(folder.join(name))?;
        file.lock()?;
        io::Result::Ok(file)
    };
    locked().with_context(|| format!("cannot lock {}", folder.display()))
}

fn read_journal(folder: &Path) -> anyhow::Result<Journal> {
    let path = folder.join(JOURNAL);
    let journal = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Journal::default()),
        read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
    };
    journal.with_context(|| format!("cannot read {}", path.display()))
}

fn write_journal(folder: &Path, text: &[u8]) -> anyhow::Result<()> {
    // The input of a killed client ends early, without an error.
    let new: Journal = serde_json::from_slice(text).context("the journal is incomplete")?;
    let _lock = lock(folder, "journal.lock")?;
    ensure!(
        new.serial > read_journal(folder)?.serial,
        "another import has changed the journal: wait for its end, and run the command again"
    );

    let written = Directory::open(folder)
        .and_then(|directory| replace_file(&directory, OsStr::new(JOURNAL), text, 0o600));
    written.with_context(|| format!("cannot write to {}", folder.display()))
}

async fn find_volume(daemon: &Client, name: &str) -> anyhow::Result<Option<Volume>> {
    match daemon.fetch(format!("/volumes/{name}")).await {
        Ok(volume) => Ok(Some(serde_json::from_value(volume)?)),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the folder of a volume with this label, and creates the volume if the name is free.
async fn own_volume(
    shoal: &Client,
    name: &str,
    mut labels: Labels,
    (key, value): (&str, &str),
) -> anyhow::Result<PathBuf> {
    labels.insert(key.to_owned(), value.to_owned());
    let body = json!({"Name": name, "Driver": "local", "Labels": labels});
    shoal.post("/volumes/create").body(body).done().await?;

    match find_volume(shoal, name).await? {
        Some(volume) if has_label(&volume, key, value) => Ok(volume.mountpoint.into()),
        _ => bail!("Shoal has another volume {name}: save its data, and remove it"),
    }
}

fn has_label(volume: &Volume, key: &str, value: &str) -> bool {
    let mut labels = volume.labels.iter().flatten();
    labels.any(|label| (label.0.as_str(), label.1.as_str()) == (key, value))
}

async fn copy_volume(
    docker: &Client,
    shoal: &Client,
    name: &str,
    cutover: Option<String>,
) -> anyhow::Result<()> {
    let _lock = lock(&folder(shoal).await?, "copy.lock")?;
    let source = find_volume(docker, name).await?;
    let source = source.with_context(|| format!("Docker has no volume {name}"))?;

    let staging_name = format!("importing-{name}");
    let label = (STAGING_LABEL, name);
    let staging = own_volume(shoal, &staging_name, Labels::new(), label).await?;
    let Some(cutover) = cutover else {
        let copied = copy_files(&source, &staging, Pass::Early).await;
        if copied.is_err() {
            // The copy may have filled the disk of a service that still runs. Its own error says more.
            let _ = shoal
                .delete(format!("/volumes/{staging_name}"))
                .done()
                .await;
        }
        return copied;
    };

    let present = find_volume(shoal, name).await?;
    let is_filled = match present.filter(|one| has_label(one, CUTOVER_LABEL, &cutover)) {
        Some(volume) => fs::read_dir(volume.mountpoint)?.next().is_some(),
        None => false,
    };
    if !is_filled {
        check_unused(docker, name).await?;
        copy_files(&source, &staging, Pass::Last).await?;
    }

    let labels = source.labels.unwrap_or_default();
    let target = own_volume(shoal, name, labels, (CUTOVER_LABEL, &cutover)).await?;
    if !is_filled {
        let renamed = fs::rename(staging.join("data"), &target);
        renamed.with_context(|| format!("cannot move the copy to {}", target.display()))?;
    }
    rustix::fs::syncfs(File::open(&target)?)?;
    shoal
        .delete(format!("/volumes/{staging_name}"))
        .done()
        .await
}

async fn check_unused(docker: &Client, name: &str) -> anyhow::Result<()> {
    let running = docker.fetch("/containers/json").await?.to_string();
    let running: Vec<Container> = from_slice(running.as_bytes())?;
    match running.iter().find(|one| one.mounts_volume(name)) {
        Some(one) => bail!(
            "Docker's container {} uses it: stop that container",
            one.name()
        ),
        None => Ok(()),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the copier compares the time with the kernel's stamps on files"
)]
async fn copy_files(source: &Volume, staging: &Path, pass: Pass) -> anyhow::Result<()> {
    // The copier follows no link, but an administrator may have linked the folder to another disk.
    let source = fs::canonicalize(&source.mountpoint)
        .with_context(|| format!("cannot open {}", source.mountpoint))?;
    let target = Target {
        folder: staging.join("data"),
        state_folder: staging.join("copier"),
        pass,
    };
    let copy = move || {
        let control = Control::default();
        mirror(&source, target, SystemTime::now(), &control)?.finish(&control)
    };
    tokio::task::spawn_blocking(copy).await??;
    Ok(())
}

/// Packs this program with the libraries that it has loaded, so the image needs no registry.
async fn create_reader(docker: &Client) -> anyhow::Result<()> {
    let maps = fs::read_to_string("/proc/self/maps")?;
    let paths = maps.lines().filter_map(|line| line.get(line.find('/')?..));
    let mut files = vec![(PathBuf::from("/proc/self/exe"), PathBuf::from("shoal"))];
    let mut loader = None;
    let mut libraries = Vec::new();
    for path in BTreeSet::from_iter(paths) {
        let name = path.rsplit('/').next().unwrap_or(path);
        if !name.contains(".so") {
            continue;
        }

        files.push((path.into(), name.into()));
        match name.starts_with("ld-") {
            true => loader = Some(format!("/{name}")),
            false => libraries.push(format!("/{name}")),
        }
    }

    // The files do not have the names by which the program asks for them, so they are preloaded.
    let loader = loader.map(|loader| [loader, "--preload".to_owned(), libraries.join(":")]);
    let program = ["/shoal", "import-step", "wait"].map(str::to_owned);
    let entrypoint = Vec::from_iter(loader.into_iter().flatten().chain(program));
    create_image(docker, SECRET_READER, files, &entrypoint).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn only_a_whole_and_newer_journal_replaces_the_stored_one() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join(FOLDER);
        assert_eq!(read_journal(&folder).unwrap(), Journal::default());

        write_journal(&folder, br#"{"serial":2,"records":[]}"#).unwrap();
        assert!(write_journal(&folder, br#"{"serial":2,"records":[]}"#).is_err());
        assert!(write_journal(&folder, br#"{"serial":3,"records":["#).is_err());
        assert_eq!(read_journal(&folder).unwrap().serial, 2);
        assert_eq!(folder.join(JOURNAL).metadata().unwrap().mode() & 0o77, 0);

        fs::write(folder.join(JOURNAL), "{").unwrap();
        assert!(read_journal(&folder).is_err());
    }
}
