//! Reads private keys and certificates from PEM files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::homemade;

/// Error of [`private_key`].
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("cannot read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "the private key {path} is encrypted, and nobody can enter its password here: store the \
         decrypted key, which `openssl pkey -in {path}` prints"
    )]
    Encrypted { path: PathBuf },
    #[error("cannot read a private key from {path}: the file has none")]
    Missing { path: PathBuf },
    #[error(
        "the private key in {path} is damaged, too short or of a rare kind: use ECDSA P-256, or RSA with 2048 to 8192 bits"
    )]
    Unsupported { path: PathBuf },
    #[error("the private key in {path} is damaged")]
    Damaged {
        path: PathBuf,
        #[source]
        source: pem::Error,
    },
}

/// Reads the first private key of a PEM file.
///
/// # Errors
/// Fails if the file has no readable key, an encrypted one, or one that TLS cannot use.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, KeyError> {
    let path = path.to_owned();
    let text = match read_pem(&path) {
        Ok(text) => text,
        Err(source) => return Err(KeyError::Read { path, source }),
    };

    // As in Go, the content decides the form of a key. Some programs write a wrong label.
    let by_content =
        |key: PrivateKeyDer<'static>| key.secret_der().to_vec().try_into().unwrap_or(key);
    match PrivateKeyDer::from_pem_slice(text.as_bytes()).map(by_content) {
        Ok(key) => match super::provider()
            .key_provider
            .load_private_key(key.clone_key())
        {
            Ok(_) => Ok(key),
            Err(_) => Err(KeyError::Unsupported { path }),
        },
        Err(_) if is_encrypted(&text) => Err(KeyError::Encrypted { path }),
        Err(pem::Error::NoItemsFound) => Err(KeyError::Missing { path }),
        Err(source) => Err(KeyError::Damaged { path, source }),
    }
}

/// Error of [`certificates`].
#[derive(Debug, thiserror::Error)]
pub enum CertificatesError {
    #[error("cannot read certificates from {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: pem::Error,
    },
    #[error("no certificate in {path}")]
    Missing { path: PathBuf },
}

/// Reads all certificates of a PEM file. Skips damaged ones, as Go does.
///
/// # Errors
/// Fails if the file cannot be read, or has no intact certificate.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificatesError> {
    const BEGIN: &str = "-----BEGIN ";

    let unreadable = |source| CertificatesError::Read {
        path: path.to_owned(),
        source,
    };
    let text = read_pem(path).map_err(|error| unreadable(pem::Error::Io(error)))?;
    let (mut found, mut damage) = (Vec::new(), None);
    for block in text.split(BEGIN).skip(1) {
        match CertificateDer::from_pem_slice(format!("{BEGIN}{block}").as_bytes()) {
            Ok(certificate) => found.push(certificate),
            Err(pem::Error::NoItemsFound) => {}
            Err(error) => damage = Some(error),
        }
    }
    match damage {
        None if found.is_empty() => {
            return Err(CertificatesError::Missing {
                path: path.to_owned(),
            });
        }
        Some(error) if found.is_empty() => return Err(unreadable(error)),
        Some(_) => tracing::warn!(path = %path.display(), "skipping a damaged certificate"),
        None => {}
    }
    Ok(found)
}

fn read_pem(path: &Path) -> io::Result<String> {
    let text = shoal_proto::syntax::text::decode_unchecked(&std::fs::read(path)?);
    Ok(shoal_proto::syntax::text::mend_pem(&text))
}

/// Returns whether a PEM file contains an encrypted key, in the form of PKCS#8 or in the older form of
/// OpenSSL.
fn is_encrypted(text: &str) -> bool {
    text.lines().any(|line| {
        line.starts_with("-----BEGIN ENCRYPTED PRIVATE KEY-----")
            || line.starts_with("Proc-Type: 4,ENCRYPTED")
    })
}

/// Pairs a chain of certificates with its key, for a server or a client. Unlike rustls, takes certificates of
/// version 1, which the other side may accept.
///
/// # Errors
/// Fails if the certificate or the key is invalid, or if they are known not to match.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<SingleCertAndKey>, rustls::Error> {
    Ok(Arc::new(pair(chain, key)?.into()))
}

fn pair(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let key = super::provider().key_provider.load_private_key(key)?;
    let certified = CertifiedKey::new(chain, key);
    match certified.keys_match() {
        // `Other` stands for the version.
        Ok(()) | Err(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(_))) => {
            Ok(certified)
        }
        Err(error) => Err(error),
    }
}

/// The certificates of a client. A server gets the first valid one from an authority that it names.
#[derive(Debug, Default)]
pub struct Identities(Vec<Arc<CertifiedKey>>);

impl Identities {
    /// Adds a chain of certificates with its key.
    ///
    /// # Errors
    /// Returns the same errors as [`identity`].
    pub fn add(
        &mut self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<(), rustls::Error> {
        self.0.push(Arc::new(pair(chain, key)?));
        Ok(())
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(
        &self,
        authorities: &[&[u8]],
        schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        let flaws = |identity: &&Arc<CertifiedKey>| {
            let chain = Vec::from_iter(identity.cert.iter().filter_map(homemade::parse));
            let is_named = chain
                .iter()
                .any(|one| authorities.contains(&one.issuer().as_raw()));
            let is_current = chain
                .first()
                .is_some_and(|own| homemade::is_current(own, UnixTime::now()));
            (
                identity.key.choose_scheme(schemes).is_none(),
                !is_named,
                !is_current,
            )
        };
        self.0.iter().min_by_key(flaws).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<PrivateKeyDer<'static>, KeyError> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.pem");
        std::fs::write(&path, text).unwrap();
        private_key(&path)
    }

    #[test]
    fn keys_are_read() {
        let key = rcgen::KeyPair::generate().unwrap();
        let found = read(&format!("a comment\n{}", key.serialize_pem())).unwrap();
        assert_eq!(found.secret_der(), key.serialize_der());
        let mislabelled = key.serialize_pem().replace(" PRIVATE", " RSA PRIVATE");
        assert_eq!(read(&mislabelled).unwrap(), found);
    }

    #[test]
    fn files_of_editors_for_windows_are_read() {
        let made = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let saved = |pem: String| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
        let key = read(&saved(made.signing_key.serialize_pem())).unwrap();
        assert_eq!(key.secret_der(), made.signing_key.serialize_der());

        let chain = saved(made.cert.pem()).repeat(2);
        let wide = chain.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [wide, chain.into_bytes()] {
            std::fs::write(&file, bytes).unwrap();
            let found = certificates(file.path()).unwrap();
            assert_eq!(found, [made.cert.der().clone(), made.cert.der().clone()]);
        }
    }

    #[test]
    fn a_key_is_found_directly_behind_a_certificate() {
        let made = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let joined = made.cert.pem().trim_end().to_owned() + &made.signing_key.serialize_pem();
        let key = read(&joined).unwrap();
        assert_eq!(key.secret_der(), made.signing_key.serialize_der());
    }

    #[test]
    fn a_damaged_certificate_hides_no_other() {
        let made = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let (whole, file) = (made.cert.pem(), tempfile::NamedTempFile::new().unwrap());
        let half = &whole[..100];
        std::fs::write(&file, format!("{half}\n{whole}{half}")).unwrap();
        assert_eq!(
            certificates(file.path()).unwrap(),
            [made.cert.der().clone()]
        );
        std::fs::write(&file, half).unwrap();
        assert!(matches!(
            certificates(file.path()),
            Err(CertificatesError::Read { .. })
        ));
    }

    #[test]
    fn errors_name_the_cause() {
        let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIF\n\
                         -----END ENCRYPTED PRIVATE KEY-----\n";
        let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\
                   DEK-Info: AES-256-CBC,0B\n\nMIIF\n-----END RSA PRIVATE KEY-----\n";
        let damaged = "-----BEGIN PRIVATE KEY-----\n%%%\n-----END PRIVATE KEY-----\n";
        for (text, cause) in [
            (encrypted, "is encrypted"),
            (old, "is encrypted"),
            ("nothing", "the file has none"),
            (damaged, "damaged"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(
                error.contains(cause) && error.contains("key.pem"),
                "{error}"
            );
        }

        let error = private_key(Path::new("/missing/key.pem")).unwrap_err();
        assert_eq!(error.to_string(), "cannot read /missing/key.pem");
    }
}
