//! Source packages, owners of files, and databases without support.

use super::*;

const DPKG: (&str, &str) = (
    "var/lib/dpkg/status",
    "\u{feff}Package: bsdutils\nSource: util-linux (2.38-5)\nVersion: 1:2.38-5\n\n\
     Package: python3-a\nSource: a\nVersion: 1-2\nMaintainer: Team <team@tracker.debian.org>\n\n\
     Package: vendor\nStatus: install ok unpacked\nVersion: 3\nMaintainer: <info@vendor.example>\n",
);
const APK: (&str, &str) = (
    "lib/apk/db/installed",
    "P:py3-a\nV:1-r2\no:a\nF:usr/lib/a.dist-info\nR:METADATA\n",
);
const PYTHON: (&str, &str) = ("usr/lib/a.dist-info/METADATA", "Name: a\nVersion: 1\n");

#[test]
fn packages_name_their_sources() {
    let packages = scan(&[APK, DPKG]).0.software().packages;
    let sources = packages.into_iter().filter_map(|package| package.source);
    let sources: Vec<_> = sources
        .map(|source| format!("{} {}", source.name, source.version))
        .collect();

    assert_eq!(
        sources,
        ["a 1-r2", "util-linux 2.38-5", "a 1-2", "vendor 3"]
    );
    assert_eq!(
        urls(&[DPKG])[0],
        "pkg:deb/debian/bsdutils@1:2.38-5?upstream=util-linux%402.38-5"
    );
}

fn has_python(inventory: &Inventory) -> bool {
    let packages = inventory.software().packages;
    packages.iter().any(|package| package.kind == Kind::Python)
}

#[test]
fn a_file_of_the_distribution_counts_as_its_package_until_a_layer_replaces_it() {
    for list in [
        (
            "var/lib/dpkg/info/python3-a:amd64.list",
            "/.\n/lib/a.dist-info/METADATA\n",
        ),
        (
            "var/lib/dpkg/status.d/python3-a.md5sums",
            "00ff  usr/lib/a.dist-info/METADATA\n",
        ),
        APK,
    ] {
        let (mut inventory, _) = scan(&[DPKG, PYTHON, list]);
        assert!(!has_python(&inventory), "{list:?}");
        assert!(document(&inventory).to_string().contains("pkg:pypi/a@1"));

        inventory.add(layer(&[PYTHON]), |_| Ok(true)).unwrap();
        assert!(has_python(&inventory), "{list:?}");
    }
}

#[test]
fn files_of_foreign_and_of_removed_packages_count_themselves() {
    for list in [
        "var/lib/dpkg/info/vendor.list",
        "var/lib/dpkg/info/gone.list",
    ] {
        let (inventory, _) = scan(&[DPKG, PYTHON, (list, "/usr/lib/a.dist-info/METADATA\n")]);
        assert!(has_python(&inventory), "{list}");
    }
}

#[test]
fn unsupported_databases_are_named() {
    let (inventory, _) = scan(&[
        ("var/lib/rpm/Packages", ""),
        ("usr/lib/sysimage/rpm/rpmdb.sqlite", ""),
        ("opt/conda/conda-meta/history", ""),
    ]);
    assert_eq!(inventory.software().unsupported, ["RPM", "conda"]);
}

#[test]
fn an_image_with_too_many_packages_is_reported() {
    let text = "a==1\n".repeat(10_000);
    let paths: Vec<_> = (0..5)
        .map(|folder| format!("{folder:02000}/requirements.txt"))
        .collect();
    let files: Vec<_> = paths
        .iter()
        .map(|path| (path.as_str(), text.as_str()))
        .collect();
    assert!(scan(&files).1[0].contains("beyond the limits"));
}
