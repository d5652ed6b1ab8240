//! Finds the sockets of plugins, as dockerd does. No plugin is contacted.

use std::collections::BTreeSet;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use shoal_model::go_json;
use shoal_proto::spec::is_plugin_name;

/// Content of `NAME.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Description {
    addr: String,
}

/// Returns the names of all plugins in the folders.
pub(super) fn names(folders: &[PathBuf]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let entries = folders.iter().flat_map(std::fs::read_dir).flatten();
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = if path.is_dir() {
            path.file_name()
        } else {
            path.file_stem()
        };
        names.extend(name.and_then(|name| name.to_str()).map(str::to_owned));
    }
    names.retain(|name| name != "local" && matches!(socket(folders, name), Ok(Some(_))));
    names
}

/// Returns the socket of a plugin; `None` if no folder has the plugin. Fails if its file names no unix socket.
pub(super) fn socket(folders: &[PathBuf], name: &str) -> Result<Option<PathBuf>, String> {
    if !is_plugin_name(name) {
        return Ok(None);
    }

    for folder in folders
        .iter()
        .flat_map(|folder| [folder.clone(), folder.join(name)])
    {
        let file = |ending: &str| folder.join(format!("{name}.{ending}"));
        if file("sock")
            .metadata()
            .is_ok_and(|found| found.file_type().is_socket())
        {
            return Ok(Some(file("sock")));
        }
        if let Some(path) = ["spec", "json"]
            .map(file)
            .iter()
            .find(|path| path.is_file())
        {
            return named_in(path)
                .map(Some)
                .map_err(|reason| format!("{}: {reason}", path.display()));
        }
    }
    Ok(None)
}

fn named_in(file: &Path) -> Result<PathBuf, String> {
    let mut address = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
    if file.extension().is_some_and(|ending| ending == "json") {
        let description: Description =
            go_json::from_slice(address.as_bytes()).map_err(|error| error.to_string())?;
        address = description.addr;
    }

    let path = address.trim().strip_prefix("unix://");
    path.map(PathBuf::from)
        .ok_or_else(|| "only addresses that begin with unix:// are supported".to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn sockets_and_files_name_plugins() {
        let host = tempfile::tempdir().unwrap();
        let path = |name: &str| host.path().join(name);
        std::fs::create_dir(path("b.c")).unwrap();
        let _sockets =
            ["a.sock", "b.c/b.c.sock"].map(|name| UnixListener::bind(path(name)).unwrap());
        let address = format!("unix://{}", path("a.sock").display());
        std::fs::write(path("d.spec"), format!("{address}\n")).unwrap();
        std::fs::write(path("e.json"), format!(r#"{{"Addr": "{address}"}}"#)).unwrap();
        std::fs::write(path("far.spec"), "tcp://").unwrap();
        std::fs::write(path("plain.sock"), "").unwrap();

        let folders = [path("missing"), path("")];
        assert_eq!(Vec::from_iter(names(&folders)), ["a", "b.c", "d", "e"]);
        assert_eq!(socket(&folders, "e"), Ok(Some(path("a.sock"))));
        assert_eq!(socket(&folders, "b.c/../a"), Ok(None));
        assert!(socket(&folders, "far").unwrap_err().contains("unix://"));
    }
}
