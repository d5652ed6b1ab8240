//! The files that a build begins with.

use super::*;
use crate::load;

fn loaded(files: &[(&str, &str)], options: &[(&str, &str)]) -> Result<Request, Error> {
    let files = files.iter();
    let host = Fake {
        files: files
            .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
            .collect(),
        ..host()
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(load(request("", options), &host))
}

#[test]
fn the_files_own_ignore_file_goes_first() {
    let files = [
        ("web/Dockerfile", "FROM a"),
        ("web/Dockerfile.dockerignore", "one"),
        (".dockerignore", "two"),
    ];
    let request = loaded(&files, &[("filename", "web/Dockerfile")]).unwrap();
    let (name, text) = request.ignore.unwrap();
    assert_eq!(
        (name.as_str(), text.as_slice()),
        ("web/Dockerfile.dockerignore", &b"one"[..])
    );

    let request = loaded(&[("dockerfile", "FROM b"), (".dockerignore", "two")], &[]).unwrap();
    assert_eq!(request.text, b"FROM b");
    assert_eq!(request.ignore.unwrap().0, ".dockerignore");
}

#[test]
fn a_missing_file_is_named() {
    let error = loaded(&[], &[("filename", "Other")]).unwrap_err();
    assert_eq!(
        error.message,
        "failed to read dockerfile: open Other: no such file or directory"
    );
}

#[test]
fn a_remote_context_is_a_repository_or_an_archive_or_a_dockerfile() {
    let files = [("Dockerfile", "FROM a"), ("context", "FROM c")];
    let url = "https://example.com/repo.git#main:app";
    let request = loaded(&files, &[("context", url)]).unwrap();
    assert_eq!(request.text, b"FROM a");
    let context = &request.inputs["context"];
    let step = pb::Op::decode(context.def[0].clone()).unwrap();
    assert!(format!("{step:?}").contains("git://example.com/repo.git#main:app"));

    let request = loaded(&files, &[("context", "https://example.com/file")]).unwrap();
    assert_eq!(
        (request.text.as_slice(), &*request.file_name),
        (&b"FROM c"[..], "context")
    );

    let files = [("Dockerfile", "FROM a"), ("context", "BZh9")];
    let request = loaded(&files, &[("context", "https://example.com/x.tar.bz2")]).unwrap();
    assert_eq!(request.inputs["context"].def.len(), 3);
}
