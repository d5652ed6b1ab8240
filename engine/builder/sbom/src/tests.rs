use std::collections::BTreeMap;
use std::io::Cursor;

use serde_json::{Value, json};
use shoal_proto::time::Timestamp;

use super::*;

mod binaries;
mod distributions;

/// Reads files as a caller does.
fn layer(files: &[(&str, impl AsRef<[u8]>)]) -> Findings {
    let format = |path| format_of(path, true).unwrap();
    let mut findings = Findings::default();
    for (path, content) in files {
        findings
            .read(path, format(path), Cursor::new(content))
            .unwrap();
    }
    for (path, content) in files.iter().filter(|(path, _)| format(path).names_owners()) {
        findings
            .read_owners(path, format(path), content.as_ref())
            .unwrap();
    }
    findings
}

/// Returns the inventory, and a warning for each unreadable file.
fn scan(files: &[(&str, &str)]) -> (Inventory, Vec<String>) {
    let inventory = Inventory::from(layer(files));
    let warnings = inventory.software().unreadable;
    (inventory, warnings)
}

fn document(inventory: &Inventory) -> Value {
    inventory.document(&DocumentInfo {
        name: "app",
        created: Timestamp::from_seconds(1_700_000_000),
        tool: "shoal-test",
    })
}

/// Returns the package URLs of some files in alphabetical order.
fn urls(files: &[(&str, &str)]) -> Vec<String> {
    let (inventory, warnings) = scan(files);
    assert_eq!(warnings, Vec::<String>::new());
    let document = document(&inventory);
    let packages = document["packages"].as_array().unwrap().iter().skip(1);
    let url = |package: &Value| package["externalRefs"][0]["referenceLocator"].clone();
    let mut urls: Vec<_> = packages
        .map(|package| url(package).as_str().unwrap().to_owned())
        .collect();
    urls.sort();
    urls
}

const STATUS: &str = "\
Package: libc6
Status: install ok installed
Maintainer: GNU Libc Maintainers <debian-glibc@lists.debian.org>
Architecture: amd64
Version: 2.36-9+deb12u4
Description: GNU C Library
 Version: not this one

Package: gone
Status: deinstall ok config-files
Version: 1
";

#[test]
fn distributions_list_their_packages() {
    let debian = "PRETTY_NAME=\"Debian\"\nID=debian\nVERSION_ID=\"12\"\n";
    assert_eq!(
        urls(&[
            ("usr/lib/os-release", debian),
            ("var/lib/dpkg/status", STATUS)
        ]),
        ["pkg:deb/debian/libc6@2.36-9%2Bdeb12u4?arch=amd64&distro=debian-12"]
    );
    let distroless = "Package: tzdata\nVersion: 2024a\nArchitecture: all\n";
    assert_eq!(
        urls(&[("var/lib/dpkg/status.d/tzdata", distroless)]),
        ["pkg:deb/debian/tzdata@2024a?arch=all"]
    );
    let apk = "C:Q1qKcZ+j23xssAXmgQhkOO8dHnbWw=\nP:musl\nV:1.2.4-r2\nA:x86_64\nL:MIT\n\
        F:lib\nR:ld-musl-x86_64.so.1\n\nP:zlib\nV:1.3-r0\nA:x86_64\nL:Zlib\n";
    assert_eq!(
        urls(&[
            ("etc/os-release", "ID=alpine\nVERSION_ID=3.18.4\n"),
            ("lib/apk/db/installed", apk),
        ]),
        [
            "pkg:apk/alpine/musl@1.2.4-r2?arch=x86_64&distro=alpine-3.18.4",
            "pkg:apk/alpine/zlib@1.3-r0?arch=x86_64&distro=alpine-3.18.4",
        ]
    );
}

#[test]
fn lock_files_list_their_packages() {
    let cargo = "version = 4\n[[package]]\nname = \"serde\"\nversion = \"1.0.200\"\n";
    let composer =
        r#"{"packages":[{"name":"Symfony/console","version":"v7.0.1","license":["MIT"]}]}"#;
    let gemfile = "GEM\n  remote: https://rubygems.org/\n  specs:\n    rack (3.0.8)\n    rails (7.1.2)\n      \
        rack (>= 2)\n\nPLATFORMS\n  ruby\n";
    let poetry = "[[package]]\nname = \"Flask_Login\"\nversion = \"0.6.3\"\n";
    let uv = "[[package]]\nname = \"own\"\nsource = { virtual = \".\" }\n\n[[package]]\nname = \"idna\"\n\
        version = \"3.6\"\nsource = { registry = \"https://pypi.org/simple\" }\n";
    let requirements = "# pinned\nflask[async]==3.0.0 ; python_version > '3.8' # why\nidna>=3\nwheel==0.*\n-r other.txt\n\
        click==8.1.7 \\\n    --hash=sha256:ae\n";
    assert_eq!(
        urls(&[
            ("app/Cargo.lock", cargo),
            ("app/composer.lock", composer),
            ("app/Gemfile.lock", gemfile),
            ("a/poetry.lock", poetry),
            ("a/uv.lock", uv),
            ("a/requirements.txt", requirements),
        ]),
        [
            "pkg:cargo/serde@1.0.200",
            "pkg:composer/symfony/console@v7.0.1",
            "pkg:gem/rack@3.0.8",
            "pkg:gem/rails@7.1.2",
            "pkg:pypi/click@8.1.7",
            "pkg:pypi/flask-login@0.6.3",
            "pkg:pypi/flask@3.0.0",
            "pkg:pypi/idna@3.6",
        ]
    );
}

#[test]
fn all_versions_of_the_lock_files_of_node_are_read() {
    let old = r#"{"lockfileVersion":1,"dependencies":{"a":{"version":"1.0.0","dependencies":{
        "b":{"version":"2.0.0"}}},"t":{"version":"1.0.0","dev":true}}}"#;
    let new = r#"{"lockfileVersion":3,"packages":{"":{"name":"own","version":"1.0.0"},
        "node_modules/@s/c":{"version":"3.0.0","license":"MIT","integrity":"sha512-AAEC"},
        "node_modules/own2":{"resolved":"own2","link":true}}}"#;
    let yarn = "# yarn lockfile v1\n\n\n\"@s/d@^1.0.0\", \"@s/d@^1.1.0\":\n  version \"1.1.0\"\n  dependencies:\n    \
        version \"9\"\n\ne@^2:\n  version \"2.0.0\"\n";
    let berry = "__metadata:\n  version: 8\n\n\"f@npm:^3.0.0\":\n  version: 3.0.1\n  resolution: \"f@npm:3.0.1\"\n\n\
        \"own@workspace:.\":\n  version: 0.0.0-use.local\n";
    let pnpm = "lockfileVersion: '9.0'\npackages:\n  '@s/g@4.0.0(h@1.0.0)':\n    resolution: {integrity: sha512-AAEC}\n";
    let old_pnpm = "lockfileVersion: 5.4\npackages:\n  /@s/i/5.0.0_j@1.0.0:\n    resolution: {integrity: sha512-AAEC}\n    \
        dev: false\n  /k/1.0.0:\n    resolution: {integrity: sha512-AAEC}\n    dev: true\n";
    assert_eq!(
        urls(&[
            ("1/package-lock.json", old),
            ("2/package-lock.json", new),
            ("3/yarn.lock", yarn),
            ("4/yarn.lock", berry),
            ("5/pnpm-lock.yaml", pnpm),
            ("6/pnpm-lock.yaml", old_pnpm),
        ]),
        [
            "pkg:npm/%40s/c@3.0.0",
            "pkg:npm/%40s/d@1.1.0",
            "pkg:npm/%40s/g@4.0.0",
            "pkg:npm/%40s/i@5.0.0",
            "pkg:npm/a@1.0.0",
            "pkg:npm/b@2.0.0",
            "pkg:npm/e@2.0.0",
            "pkg:npm/f@3.0.1",
        ]
    );
}

#[test]
fn modules_of_go_are_those_of_the_program() {
    let sum = "example.com/a v1.0.0 h1:x=\nexample.com/a v1.0.0/go.mod h1:x=\nexample.com/b v0.9.0/go.mod h1:x=\n\
        example.com/old v0.1.0 h1:x=\n";
    let module = "module example.com/app\n\ngo 1.22\n\nrequire example.com/a v1.0.0\n\nrequire (\n\t\
        example.com/c v1.2.0 // indirect\n)\n\nreplace example.com/c => example.com/fork v1.3.0\n";
    assert_eq!(
        urls(&[("app/go.mod", module), ("app/go.sum", sum)]),
        [
            "pkg:golang/example.com/a@v1.0.0",
            "pkg:golang/example.com/fork@v1.3.0"
        ]
    );
    let module = module.replace("1.22", "1.16");
    assert_eq!(
        urls(&[("app/go.mod", &module), ("app/go.sum", sum)]).len(),
        3
    );
}

#[test]
fn installed_packages_complete_lock_files() {
    let installed = "Metadata-Version: 2.1\nName: Flask\nVersion: 3.0.0\nClassifier: License :: OSI Approved :: \
        BSD License\nLicense-Expression: BSD-3-Clause\n\nName: text\n";
    let npm = r#"{"name":"a","version":"1.0.0","license":{"type":"Beerware-ish"}}"#;
    let (inventory, warnings) = scan(&[
        ("app/requirements.txt", "Flask==3.0.0"),
        ("usr/lib/python3/Flask-3.0.0.dist-info/METADATA", installed),
        ("app/node_modules/a/package.json", npm),
        (
            "usr/share/doc/libc6/copyright",
            "Format: https://x\n\nFiles: *\nLicense: LGPL-2.1+\n text\n",
        ),
        ("var/lib/dpkg/status", STATUS),
    ]);
    assert_eq!(warnings, Vec::<String>::new());
    let document = document(&inventory);
    let packages = document["packages"].as_array().unwrap();
    let licences: BTreeMap<_, _> = packages
        .iter()
        .map(|package| {
            (
                package["name"].as_str().unwrap(),
                &package["licenseDeclared"],
            )
        })
        .collect();
    let expected = json!({
        "app": "NOASSERTION",
        "Flask": "BSD-3-Clause",
        "a": "LicenseRef-Beerware-ish",
        "libc6": "LGPL-2.1-or-later",
    });
    assert_eq!(json!(licences), expected);
    let others = &document["hasExtractedLicensingInfos"];
    assert_eq!(others[0]["extractedText"], "Beerware-ish");
    // Relations need an id for each package.
    assert_eq!(
        document["relationships"].as_array().unwrap().len(),
        packages.len()
    );
}

#[test]
fn damaged_files_give_warnings() {
    let mut files = [
        ("var/lib/dpkg/status", "Version: 1\n"),
        ("lib/apk/db/installed", "V:1\n"),
        ("a/Cargo.lock", "[[package]"),
        ("a/composer.lock", "{"),
        ("a/package-lock.json", "[]"),
        ("a/pnpm-lock.yaml", "packages: ["),
        ("a/yarn.lock", "no list"),
        ("a/uv.lock", "package = 1"),
        ("a/go.sum", "one"),
        ("a/go.mod", "no module"),
        ("a.dist-info/METADATA", "Version: 1\n"),
        ("a.egg-info", "Version: 1\n"),
    ];
    files.sort_unstable();
    let (inventory, warnings) = scan(&files);
    assert!(inventory.packages().is_empty());
    let named = files.iter().zip(&warnings);
    assert_eq!(warnings.len(), files.len(), "{warnings:#?}");
    assert!(
        named
            .into_iter()
            .all(|((path, _), warning)| warning.starts_with(path))
    );
}

#[test]
fn only_files_at_their_places_count() {
    for path in [
        "home/status",
        "var/lib/dpkg/info/tzdata.md5sums",
        "app/package.json",
        "app/node_modules/a/lib/package.json",
        "app/METADATA",
        "srv/usr/share/doc/a/copyright",
    ] {
        assert_eq!(format_of(path, false), None, "{path}");
    }
    for path in [
        "node_modules/@s/a/package.json",
        "x/node_modules/a/package.json",
    ] {
        assert_eq!(format_of(path, false), Some(Format::NpmPackage), "{path}");
    }
}

#[test]
fn the_lock_files_of_installed_libraries_do_not_count() {
    assert_eq!(format_of("app/yarn.lock", false), Some(Format::YarnLock));
    for path in [
        "app/node_modules/uri/yarn.lock",
        "go/pkg/mod/kelp@v1/go.sum",
    ] {
        assert_eq!(format_of(path, false), None);
    }
}
