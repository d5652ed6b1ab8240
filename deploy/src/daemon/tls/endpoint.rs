//! Describes the listener that the contexts of new users name.

use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rustls_pki_types::CertificateDer;
use shoal_api::{Listener, UserEndpoint};
use shoal_kit::tls::certificates;
use x509_parser::extensions::GeneralName;

use super::TlsFiles;
use crate::daemon::options::Settings;

/// Returns `None` if no listener accepts users.
pub(crate) fn for_users(
    settings: &Settings,
    listeners: &[Listener],
) -> anyhow::Result<Option<UserEndpoint>> {
    let addresses = listeners.iter().filter_map(tls_address);
    let shared = addresses.min_by_key(|addr| addr.ip().is_loopback());

    let endpoint = match (settings.users.addr, shared, &settings.tls) {
        (Some(addr), _, _) => at(addr),
        (None, Some(addr), Some(files)) if files.authority.is_some() => with_files(addr, files)?,
        _ => return Ok(None),
    };

    Ok(Some(as_advertised(endpoint, settings)))
}

/// Describes the listener of the cluster's setting, which serves all addresses.
pub(crate) fn at_port(port: u16, settings: &Settings) -> UserEndpoint {
    as_advertised(at(([0; 4], port).into()), settings)
}

fn as_advertised(mut endpoint: UserEndpoint, settings: &Settings) -> UserEndpoint {
    if let Some(advertised) = &settings.users.advertised {
        endpoint.hosts = vec![advertised.host.clone()];
        endpoint.port = advertised.port.unwrap_or(endpoint.port);
    }
    endpoint
}

fn tls_address(listener: &Listener) -> Option<SocketAddr> {
    match listener {
        Listener::Tls(socket, _) => socket.local_addr().ok(),
        _ => None,
    }
}

fn at(addr: SocketAddr) -> UserEndpoint {
    let bound = Some(addr.ip()).filter(|ip| !ip.is_unspecified());

    UserEndpoint {
        hosts: bound.iter().map(IpAddr::to_string).collect(),
        port: addr.port(),
        authorities_pem: String::new(),
    }
}

fn with_files(addr: SocketAddr, files: &TlsFiles) -> anyhow::Result<UserEndpoint> {
    let mut endpoint = at(addr);
    let mut trusted = certificates(&files.certificate)?;

    if let Some(names) = trusted.first().and_then(names_of)
        && !endpoint.hosts.iter().any(|bound| names.contains(bound))
    {
        endpoint.hosts = names;
    }

    // The clients' authority usually signs the daemon's certificate, too. Contexts then survive its renewal.
    if let Some(authority) = &files.authority {
        trusted.extend(certificates(authority)?);
    }

    // The files may also hold private keys, so their text is not copied.
    endpoint.authorities_pem = trusted.iter().map(pem).collect();
    Ok(endpoint)
}

/// Returns the hosts for which a certificate is valid, with loopback last.
fn names_of(certificate: &CertificateDer<'_>) -> Option<Vec<String>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = &parsed.subject_alternative_name().ok()??.value.general_names;

    let mut hosts = Vec::from_iter(names.iter().filter_map(host_of));
    hosts.sort_by_key(|host| ["localhost", "127.0.0.1", "::1"].contains(&host.as_str()));
    Some(hosts)
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) if !name.starts_with('*') => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let ipv6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            Some(ipv4.or(ipv6).ok()?.to_string())
        }
        _ => None,
    }
}

fn pem(certificate: &CertificateDer<'_>) -> String {
    let lines = certificate.chunks(48);
    let body = String::from_iter(lines.map(|line| BASE64_STANDARD.encode(line) + "\n"));
    format!("-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operators_file_gives_its_names_and_certificates_but_not_its_key() {
        let names = ["localhost", "*.example", "m1.example", "192.0.2.1"].map(String::from);
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
        let files = TlsFiles {
            authority: None,
            certificate: file.path().to_owned(),
            key: file.path().to_owned(),
        };

        let everywhere = with_files("0.0.0.0:2376".parse().unwrap(), &files).unwrap();
        assert_eq!(everywhere.hosts, ["m1.example", "192.0.2.1", "localhost"]);
        assert_eq!(everywhere.authorities_pem, made.cert.pem());

        let bound = with_files("192.0.2.1:2376".parse().unwrap(), &files).unwrap();
        assert_eq!(bound.hosts, ["192.0.2.1"]);
    }
}
