use std::os::fd::AsFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use shoal_engine_sys::fs::handle_path;

use super::*;

struct Files {
    folder: tempfile::TempDir,
    known: Digests,
}

impl Files {
    fn new() -> Self {
        let files = Self {
            folder: tempfile::tempdir().unwrap(),
            known: Digests::default(),
        };
        files.write("dir/sub/file", "file");
        files.write("dir/other", "other");
        files.write("Gemfile", "1");
        files.write("Gemfile.lock", "1");
        symlink("sub", files.path("dir/link")).unwrap();
        files
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn digest(&self, path: &str, exclude: &[&str]) -> Digest {
        let selector = Selector {
            path: path.to_owned(),
            has_wildcard: true,
            follows_links: true,
            include: Vec::new(),
            exclude: exclude.iter().map(|text| (*text).to_owned()).collect(),
        };
        let root = Directory::open(self.folder.path()).unwrap();
        assert!(handle_path(root.as_fd()).exists());
        digest_files(&self.known, &root, &[selector]).unwrap()
    }
}

#[test]
fn every_change_but_new_times_is_seen() {
    let files = Files::new();
    let mut last = files.digest("/dir", &[]);
    assert_eq!(files.digest("/dir", &[]), last);
    let file = std::fs::File::open(files.path("dir/other")).unwrap();
    fs::set_times(&file, (1, 0)).unwrap();
    assert_eq!(files.digest("/dir", &[]), last, "a time is no change");
    files.write("new", "new");
    assert_eq!(files.digest("/dir", &[]), last, "another file is no change");

    let mut expect_change = |what: &str| {
        let new = files.digest("/dir", &[]);
        assert_ne!(new, last, "{what}");
        last = new;
    };
    files.write("dir/sub/file", "elif");
    expect_change("content of equal size");
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(files.path("dir/other"), mode).unwrap();
    expect_change("a mode");
    std::fs::rename(files.path("dir/other"), files.path("dir/another")).unwrap();
    expect_change("a name");
    std::fs::remove_file(files.path("dir/link")).unwrap();
    symlink("elsewhere", files.path("dir/link")).unwrap();
    expect_change("the target of a link");
    std::fs::create_dir(files.path("dir/empty")).unwrap();
    expect_change("an empty folder");
    std::fs::remove_file(files.path("dir/another")).unwrap();
    expect_change("a missing file");
}

#[test]
fn only_selected_files_count() {
    let files = Files::new();
    let without = files.digest("/dir", &["sub/file"]);
    let lock = files.digest("/Gemfile.loc[k]", &[]);
    let all = files.digest("/Gemfile*", &[]);
    files.write("dir/sub/file", "changed");
    files.write("Gemfile", "2");
    assert_eq!(files.digest("/dir", &["sub/file"]), without);
    assert_eq!(files.digest("/Gemfile.loc[k]", &[]), lock);
    assert_ne!(files.digest("/Gemfile*", &[]), all);
    files.digest("/none*", &[]);

    let root = Directory::open(files.folder.path()).unwrap();
    let missing = Selector {
        path: "/missing".to_owned(),
        has_wildcard: true,
        follows_links: true,
        include: Vec::new(),
        exclude: Vec::new(),
    };
    let error = digest_files(&files.known, &root, &[missing]).unwrap_err();
    assert_eq!(error.failure.message, "\"/missing\": not found");
}
