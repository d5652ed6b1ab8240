//! Java archives and Go programs.

use std::io::Write;

use zip::write::SimpleFileOptions;

use super::*;

fn jar(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in entries {
        zip.start_file(*name, SimpleFileOptions::default()).unwrap();
        zip.write_all(content).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

const POM: (&str, &[u8]) = (
    "META-INF/maven/org.example/log/pom.properties",
    b"#version=0\r\nversion=2.14.1\r\ngroupId=org.example\r\nartifactId = log\r\n",
);

/// Returns the packages, and then the unreadable files.
fn listed(path: &str, bytes: &[u8]) -> Vec<String> {
    let software = Inventory::from(layer(&[(path, bytes)])).software();
    let packages = software.packages.iter();
    let packages = packages.map(|one| format!("{} {} {}", one.name, one.version, one.path));
    packages.chain(software.unreadable).collect()
}

#[test]
fn nested_jars_are_found_behind_a_launch_script_and_a_damaged_entry() {
    let war = jar(&[
        ("bad.jar", b"text"),
        ("__MACOSX/._a.jar", b"fork"),
        ("lib/a.JAR", &jar(&[POM])),
    ]);
    let ear = [b"#!/bin/sh\n".to_vec(), jar(&[("web.war", &war)])].concat();

    let lines = listed("app.ear", &ear);
    assert_eq!(
        lines[0],
        "org.example:log 2.14.1 app.ear!/web.war!/lib/a.JAR"
    );
    assert!(lines[1].starts_with("app.ear!/web.war!/bad.jar: "));
    assert_eq!(lines.len(), 2);

    let package = &Inventory::from(layer(&[("app.ear", ear)])).packages()[0];
    assert_eq!(
        package.url(&Default::default()),
        "pkg:maven/org.example/log@2.14.1"
    );
}

#[test]
fn a_jar_without_properties_of_its_own_is_named_by_file_and_manifest() {
    let plain = jar(&[("META-INF/MANIFEST.MF", b"Implementation-Version: 2.0\r\n")]);
    for (file, package) in [
        ("a-b-1.0-rc-1.jar", "a-b 1.0-rc-1"),
        ("a-1.2-api-2.0.jar", "a-1.2-api 2.0"),
        ("a.jar", "a 2.0"),
    ] {
        assert_eq!(listed(file, &plain), [format!("{package} {file}")]);
    }

    let bundle = b"Bundle-SymbolicName: org.example.reef-core\nBundle-Version: 9.0\n";
    let bundle = jar(&[("META-INF/MANIFEST.MF", bundle)]);
    assert_eq!(listed("core.jar", &bundle), ["reef-core 9.0 core.jar"]);

    assert_eq!(listed("merged-1.0.jar", &jar(&[POM])).len(), 2);
    assert_eq!(listed("renamed-2.14.1.jar", &jar(&[POM])).len(), 1);
}

#[test]
fn archives_beyond_the_limits_are_reported() {
    let nested = |depth| (1..depth).fold(jar(&[POM]), |inner, _| jar(&[("a.jar", &inner)]));
    assert!(listed("a.jar", &nested(5))[0].starts_with("org.example:log"));
    assert!(listed("a.jar", &nested(6))[0].ends_with("more than 5 levels deep"));

    let bomb = jar(&[("zeros.jar", &vec![0; 129 << 20]), POM]);
    assert_eq!(
        listed("a.jar", &bomb),
        [
            "org.example:log 2.14.1 a.jar",
            "a.jar!/zeros.jar: it is larger than 128 MiB"
        ]
    );
}

const MODULES: &str = "0123456789abcdefpath\tx.example/app\nmod\tx.example/app\t(devel)\t\n\
    dep\tx.example/a\tv1.0.0\th1:x\ndep\tx.example/b\tv1.1.0\n=>\tx.example/fork\tv1.2.0\th1:x\n\
    dep\tx.example/c\tv1.3.0\n=>\t../c\t(devel)\t\nbuild\tGOOS=linux\n0123456789abcdef";
const ADDRESS: usize = 0x1000;

fn words(values: &[usize]) -> Vec<u8> {
    values
        .iter()
        .flat_map(|value| (*value as u64).to_le_bytes())
        .collect()
}

/// Returns an ELF file with a section of names, and one named section at [`ADDRESS`].
fn program(section: &str, content: &[u8]) -> Vec<u8> {
    let mut header = b"\x7fELF\x02\x01\x01".to_vec();
    header.resize(64, 0);
    // Offset, size and number of the sections' headers.
    header[40] = 64;
    header[58] = 64;
    header[60] = 2;

    let names = format!("\0{section}\0").into_bytes();
    let first = words(&[0, 0, 0, 192, names.len(), 0, 0, 0]);
    let second = words(&[1, 2, ADDRESS, 192 + names.len(), content.len(), 0, 0, 0]);
    [header, first, second, names, content.to_vec()].concat()
}

fn go_program(release: &str) -> Vec<u8> {
    let mut info = b"\xff Go buildinf:\x08\x02".to_vec();
    info.resize(32, 0);
    info.push(release.len() as u8);
    info.extend(release.bytes());
    info.extend([MODULES.len() as u8 | 0x80, (MODULES.len() >> 7) as u8]);
    info.extend(MODULES.bytes());
    program(".go.buildinfo", &info)
}

fn old_go_program() -> Vec<u8> {
    let mut info = b"\xff Go buildinf:\x08\x00".to_vec();
    info.extend(words(&[ADDRESS + 32, ADDRESS + 48]));
    info.extend(words(&[ADDRESS + 64, 6, ADDRESS + 70, MODULES.len()]));
    info.extend(format!("go1.16{MODULES}").bytes());
    program(".go.buildinfo", &info)
}

#[test]
fn go_programs_list_their_modules_and_their_release() {
    for (bytes, release) in [
        (go_program("go1.22.3"), "1.22.3"),
        (go_program("go1.21rc2 X:boringcrypto"), "1.21.0-rc.2"),
        (old_go_program(), "1.16.0"),
    ] {
        let stdlib = format!("stdlib {release} app");
        assert_eq!(
            listed("app", &bytes),
            [
                &stdlib,
                "x.example/a v1.0.0 app",
                "x.example/app (devel) app",
                "x.example/c v1.3.0 app",
                "x.example/fork v1.2.0 app"
            ]
        );
    }

    let packages = Inventory::from(layer(&[("app", go_program("go1.22"))])).packages();
    assert_eq!(
        packages[2].url(&Default::default()),
        "pkg:golang/x.example/app"
    );

    assert!(listed("app", b"#!/bin/sh\n").is_empty());
    assert!(listed("app", &program(".text", b"code")).is_empty());
    assert!(listed("app", &program(".note.go.buildid", b""))[0].contains("before 1.13"));
    assert!(listed("app", &program(".go.buildinfo", b""))[0].contains("damaged"));
}

#[test]
fn no_changed_or_missing_byte_fails_the_layer() {
    let nested = jar(&[("b.jar", &jar(&[POM]))]);
    for (path, bytes) in [
        ("a.jar", nested),
        ("app", go_program("go1.22")),
        ("app", old_go_program()),
    ] {
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 0xff;
            for file in [&changed, &bytes[..position]] {
                let format = format_of(path, true).unwrap();
                let read = Findings::default().read(path, format, Cursor::new(file));
                assert!(read.is_ok(), "{path} at {position}");
            }
        }
    }
}
