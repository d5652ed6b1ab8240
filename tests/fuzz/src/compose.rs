//! Compose projects: loading ends without a panic, and the output of `config` reads as the same
//! project again. The input holds several files, separated by `%`.

#![no_main]

use std::io;
use std::path::Path;

use libfuzzer_sys::fuzz_target;
use shoal_compose::{Files, Options, Skip, Target, load};

const NAMES: [&str; 5] = [
    "compose.yaml",
    "compose.override.yaml",
    ".env",
    "other.yaml",
    "other.env",
];

/// Every folder has the same files, as behind a circle of symbolic links.
struct Input<'a>(&'a [u8]);

impl Files for Input<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut files = NAMES.iter().zip(self.0.split(|byte| *byte == b'%'));
        let found = files.find(|(name, _)| path.ends_with(name));
        Ok(found.ok_or(io::ErrorKind::NotFound)?.1.to_vec())
    }
}

fuzz_target!(|bytes: &[u8]| {
    let options = |skip| Options {
        working_directory: "/app".into(),
        environment: [("HOME".into(), "/home".into())].into(),
        profiles: vec!["*".into()],
        skip,
        ..Options::default()
    };
    if let Ok(raw) = load(
        &options(vec![Skip::Interpolation, Skip::PathResolution]),
        &Input(bytes),
    ) {
        assert!(!raw.to_yaml().is_empty());
    }
    let Ok(project) = load(&options(Vec::new()), &Input(bytes)) else {
        return;
    };

    let target = Target {
        place: "here",
        honoured: &["services.ports.target"],
        others: &[],
    };
    let warnings = target.check(&project).expect("no key is refused");
    assert!(warnings.iter().all(|warning| warning.position.is_some()));

    assert!(project.to_json().ends_with("}\n"));

    // The long forms of a large project may exceed the limits of the reader.
    let yaml = project.to_yaml();
    if yaml.len() < 100_000 && yaml.lines().all(|line| line.len() < 1000) {
        let again = load(
            &options(Vec::new()),
            &[("/app/compose.yaml", yaml.as_str())].as_slice(),
        );
        let again = again.unwrap_or_else(|error| panic!("{error}\n{yaml}"));
        assert_eq!(again.to_yaml(), yaml);
    }
});
