//! TLS settings for one registry: the certificate authorities of the host, and the certificates that
//! the administrator has placed in the registry's folder.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use shoal_kit::tls::{Identities, provider, trust};
use shoal_proto::error::{Failure, chain};

/// The certificate authorities of the host. As in Go programs, changes count after a restart.
static HOST_AUTHORITIES: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

pub(crate) fn host_authorities_as_pem() -> String {
    // A line of PEM has 64 characters.
    const LINE_BYTES: usize = 48;

    let block = |certificate: &CertificateDer<'_>| {
        let lines = certificate.chunks(LINE_BYTES);
        let lines = Vec::from_iter(lines.map(|line| STANDARD.encode(line))).join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
    };
    HOST_AUTHORITIES.iter().map(block).collect()
}

/// PEM files that `hosts.toml` names for a server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Files {
    pub(crate) authorities: Vec<PathBuf>,
    /// Certificate and key of the client.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

/// Creates the TLS settings for a registry. `host` is its name, with the port if it has one.
///
/// # Errors
/// Fails if a certificate or key in the registry's folder is invalid.
pub(crate) fn settings(
    folders: &[PathBuf],
    host: &str,
    files: &Files,
    accept_invalid: bool,
) -> Result<ClientConfig, Failure> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::internal(&error))?;

    let named = files
        .identity
        .as_ref()
        .map(|(chain, key)| read_identity(chain, key));
    let mut found = Vec::from_iter(named.transpose()?);
    // A registry may present a self-signed certificate that is among those of the host.
    let mut trusted = match accept_invalid {
        true => Vec::new(),
        false => HOST_AUTHORITIES.clone(),
    };
    for path in &files.authorities {
        trusted.extend(certificates(path)?);
    }
    // URLs leave out the default port, but a folder may have it in its name.
    let names = [host.to_owned(), format!("{host}:443")];
    for folder in folders
        .iter()
        .flat_map(|folder| names.iter().map(|name| folder.join(name)))
    {
        let own = read_folder(&folder)?;
        trusted.extend(own.authorities);
        found.extend(own.identities);
    }

    let builder = if accept_invalid {
        builder
            .dangerous()
            .with_custom_certificate_verifier(trust::accept_all())
    } else if trusted.is_empty() {
        builder.with_root_certificates(RootCertStore::empty())
    } else {
        let verifier = trust::verifier(trusted)
            .map_err(|error| Failure::invalid(format!("no valid certificate: {error}")))?;
        builder
            .dangerous()
            .with_custom_certificate_verifier(verifier)
    };
    let mut identities = Identities::default();
    let count = found.len();
    let added = found
        .into_iter()
        .map(|(certificates, key)| identities.add(certificates, key));
    let errors = Vec::from_iter(added.filter_map(Result::err));
    if let Some(error) = errors.first() {
        if errors.len() == count {
            return Err(Failure::invalid(format!(
                "invalid client certificate for {host}: {error}"
            )));
        }
        tracing::warn!(host, %error, "skipping an invalid client certificate");
    }
    Ok(builder.with_client_cert_resolver(Arc::new(identities)))
}

type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The certificates in the folder of one registry.
#[derive(Default)]
struct Own {
    authorities: Vec<CertificateDer<'static>>,
    /// Certificates and keys of the client.
    identities: Vec<Identity>,
}

/// Reads a folder as dockerd does: `*.crt` files are certificate authorities, and `NAME.cert` and
/// `NAME.key` are a client certificate with its key. A missing folder is empty.
fn read_folder(folder: &Path) -> Result<Own, Failure> {
    let mut own = Own::default();
    let Ok(entries) = std::fs::read_dir(folder) else {
        return Ok(own);
    };
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    for path in &paths {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => own.authorities.extend(certificates(path)?),
            Some("cert") => {
                let key = path.with_extension("key");
                if !key.exists() {
                    return Err(Failure::invalid(format!(
                        "missing key {} for client certificate {}. CA certificates must use the \
                         extension .crt",
                        key.display(),
                        path.display()
                    )));
                }
                own.identities.push(read_identity(path, &key)?);
            }
            Some("key") if !path.with_extension("cert").exists() => {
                return Err(Failure::invalid(format!(
                    "missing client certificate {} for key {}",
                    path.with_extension("cert").display(),
                    path.display()
                )));
            }
            _ => {}
        }
    }
    Ok(own)
}

fn read_identity(certificate: &Path, key: &Path) -> Result<Identity, Failure> {
    let key = shoal_kit::tls::private_key(key).map_err(|error| Failure::invalid(chain(&error)))?;
    Ok((certificates(certificate)?, key))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    match shoal_kit::tls::certificates(path) {
        // dockerd also ignores such a file.
        Err(shoal_kit::tls::CertificatesError::Missing { .. }) => Ok(Vec::new()),
        found => found.map_err(|error| Failure::invalid(chain(&error))),
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn other_programs_can_read_the_authorities_of_the_host() {
        let text = host_authorities_as_pem();
        let read = CertificateDer::pem_slice_iter(text.as_bytes());
        assert_eq!(Vec::from_iter(read.flatten()), *HOST_AUTHORITIES);
    }
}
