//! Contexts as tar archives, as the docker CLI exports and imports them: `meta.json` and
//! `tls/ENDPOINT/FILE`.

use std::io::Read;
use std::path::Component;

use anyhow::{Context as _, bail};
use serde_json::Value;
use shoal_api_types::CreatedUser;
use shoal_cli_client::contexts::{DOCKER, Entry, TlsFile};
use shoal_cli_client::look::set;

/// Largest archive that is read, as with docker.
const SIZE_LIMIT: u64 = 10 << 20;

/// Returns the archive with a context.
pub(super) fn pack(entry: &Entry) -> anyhow::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |path: &str, mode: u32, kind: tar::EntryType, content: &[u8]| {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, content)
    };

    let metadata = entry.metadata.to_string();
    add(
        "meta.json",
        0o644,
        tar::EntryType::Regular,
        metadata.as_bytes(),
    )?;
    add("tls", 0o700, tar::EntryType::Directory, &[])?;
    let mut folder = "";
    for file in &entry.files {
        if folder != file.endpoint {
            folder = &file.endpoint;
            add(
                &format!("tls/{folder}"),
                0o700,
                tar::EntryType::Directory,
                &[],
            )?;
        }
        let path = format!("tls/{folder}/{}", file.name);
        add(&path, 0o600, tar::EntryType::Regular, &file.content)?;
    }
    Ok(archive.into_inner()?)
}

/// Returns the archive with the context of a new user.
pub(crate) fn of_user(created: &CreatedUser, key_pem: &str) -> anyhow::Result<Vec<u8>> {
    let file = |name: &str, pem: &str| TlsFile {
        endpoint: DOCKER.to_owned(),
        name: name.to_owned(),
        content: pem.into(),
    };
    let files = vec![
        file("ca.pem", &created.authorities),
        file("cert.pem", &created.certificate),
        file("key.pem", key_pem),
    ];

    let user = &created.user;
    let mut entry = Entry::new(&user.name);
    entry.set_description(&format!("{} ({})", user.name, user.role));
    entry.set_docker(&created.host, false, files);

    let mut managers = vec![created.host.clone()];
    managers.extend_from_slice(&created.other_hosts);
    entry.set_managers(&managers, Some(&created.cluster_id))?;
    pack(&entry)
}

/// Reads a context from an archive and gives it a name.
pub(super) fn unpack(name: &str, input: impl Read) -> anyhow::Result<Entry> {
    let mut bytes = Vec::new();
    input
        .take(SIZE_LIMIT + 1)
        .read_to_end(&mut bytes)
        .context("cannot read the archive")?;
    if bytes.len() as u64 > SIZE_LIMIT {
        bail!("the archive is larger than 10 MiB, so it contains no context");
    }
    if bytes.starts_with(b"PK") {
        bail!("zip files are not supported: pack the content of the file with tar");
    }

    // The docker CLI ends its archives after the last file, without the zeros that follow it.
    bytes.resize(bytes.len().next_multiple_of(512) + 1024, 0);

    let invalid = "the file is not a tar archive with a context";
    let mut metadata = None;
    let mut files = Vec::new();
    for member in tar::Archive::new(bytes.as_slice())
        .entries()
        .context(invalid)?
    {
        let mut member = member.context(invalid)?;
        if member.header().entry_type().is_dir() {
            continue;
        }
        let path = member.path().context(invalid)?.into_owned();
        let parts: Option<Vec<_>> = path
            .components()
            .filter(|part| *part != Component::CurDir)
            .map(|part| match part {
                Component::Normal(name) => name.to_str(),
                _ => None,
            })
            .collect();

        let mut content = Vec::new();
        member.read_to_end(&mut content).context(invalid)?;
        match parts.as_deref() {
            _ if !member.header().entry_type().is_file() => {
                bail!(
                    "unexpected link or device {} in the archive",
                    path.display()
                )
            }
            Some(["meta.json"]) => {
                metadata = Some(serde_json::from_slice::<Value>(&content).context(invalid)?);
            }
            Some(["tls", endpoint, file]) => files.push(TlsFile {
                endpoint: (*endpoint).to_owned(),
                name: (*file).to_owned(),
                content,
            }),
            _ => bail!("unexpected file {} in the archive", path.display()),
        }
    }

    let mut metadata = metadata.context("the archive contains no meta.json")?;
    set(&mut metadata, "Name", name);
    Ok(Entry { metadata, files })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry() -> Entry {
        let mut entry = Entry::new("web");
        let files = ["ca.pem", "key.pem"].map(|name| TlsFile {
            endpoint: DOCKER.to_owned(),
            name: name.to_owned(),
            content: name.as_bytes().to_vec(),
        });
        entry.set_docker("tcp://node:2376", true, files.to_vec());
        entry
    }

    #[test]
    fn an_exported_context_can_be_imported_under_another_name() {
        let archive = pack(&entry()).unwrap();
        let found = unpack("copy", archive.as_slice()).unwrap();
        assert_eq!(found.name(), "copy");
        assert_eq!(found.host(), "tcp://node:2376");
        assert_eq!(found.files, entry().files);
    }

    #[test]
    fn the_end_of_an_archive_may_be_missing() {
        let mut archive = pack(&entry()).unwrap();
        let end = archive.iter().rposition(|byte| *byte != 0).unwrap();
        archive.truncate(end + 1);
        let found = unpack("copy", archive.as_slice()).unwrap();
        assert_eq!(found.files, entry().files);
    }

    #[test]
    fn other_files_are_refused() {
        let reason = |bytes: &[u8]| format!("{:#}", unpack("x", bytes).unwrap_err());
        assert!(reason(b"PK\x03\x04").contains("zip"));
        assert!(reason(&[b'x'; 2000]).contains("not a tar archive"));
        assert!(reason(&[]).contains("no meta.json"));

        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        // `append_data` refuses such a path, so the test writes it into the header.
        header.as_old_mut().name[..16].copy_from_slice(b"tls/docker/../xy");
        header.set_size(0);
        header.set_cksum();
        archive.append(&header, &[][..]).unwrap();
        let reason = reason(&archive.into_inner().unwrap());
        assert!(reason.contains("unexpected file"), "{reason}");
    }
}
