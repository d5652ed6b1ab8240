//! Lists the files below `web`, so that `src/files.rs` can include them in the binary.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// Files with other extensions, such as declarations of types, are not served.
const CONTENT_TYPES: [(&str, &str); 5] = [
    ("css", "text/css; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("mjs", "text/javascript; charset=utf-8"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=web");
    let root = Path::new("web").canonicalize()?;
    let mut files = Vec::new();
    collect(&root, &mut files)?;
    files.sort();

    let mut table = String::new();
    for file in files {
        let extension = file.extension().unwrap_or_default();
        if let Some((_, kind)) = CONTENT_TYPES.iter().find(|(known, _)| extension == *known) {
            let path = Path::new("/").join(file.strip_prefix(&root)?);
            writeln!(table, "({path:?}, {kind:?}, include_bytes!({file:?})),")?;
        }
    }

    let output = Path::new(&std::env::var("OUT_DIR")?).join("files.rs");
    Ok(std::fs::write(output, format!("&[{table}]"))?)
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in folder.read_dir()? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
