//! Recognises the folders of Docker, which a copied `daemon.json` may name. The daemon would take Docker's
//! containers for remains of its own, and delete them.

use anyhow::bail;

use super::options::Settings;

/// Files that only dockerd has in its data root or its exec root.
const MARKS: [&str; 4] = [
    "network/files/local-kv.db",
    "containerd/daemon",
    "containerd/containerd.toml",
    "libnetwork",
];

/// Fails if one of the folders belongs to Docker. Changes nothing.
pub(super) fn check(settings: &Settings) -> anyhow::Result<()> {
    let (data_root, exec_root) = (&settings.engine.data_root, &settings.engine.exec_root);
    for (option, folder) in [("data-root", data_root), ("exec-root", exec_root)] {
        // With `userns-remap`, dockerd has its files in a folder such as `100000.100000`.
        let inner = std::fs::read_dir(folder).into_iter().flatten().flatten();
        let remapped = inner.filter(|entry| is_id_pair(&entry.file_name().to_string_lossy()));
        let places = remapped.map(|entry| entry.path());
        let places: Vec<_> = places.chain([folder.to_owned()]).collect();
        let marks = MARKS.iter();
        let mut files = marks.flat_map(|mark| places.iter().map(move |place| place.join(mark)));
        if let Some(file) = files.find(|file| file.exists()) {
            bail!(
                "the folder {} belongs to Docker (it has {}), whose files Shoal cannot use: set {option} \
                 to another folder, and copy images and volumes with `docker save` and `cp`",
                folder.display(),
                file.display()
            );
        }
    }
    Ok(())
}

fn is_id_pair(name: &str) -> bool {
    let is_id = |text: &str| text.parse::<u32>().is_ok();
    name.split_once('.')
        .is_some_and(|(user, group)| is_id(user) && is_id(group))
}
