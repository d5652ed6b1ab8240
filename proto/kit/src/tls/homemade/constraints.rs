//! Checks the limits that an authority has for the names of the certificates below it (RFC 5280, 4.2.1.10).
//!
//! `webpki` cannot compare subjects, mail addresses and URIs with such limits, and refuses them. Companies issue such
//! chains.

use std::mem::discriminant;
use std::net::IpAddr;

use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::prelude::{
    AttributeTypeAndValue, GeneralName, GeneralSubtree, NameConstraints, ParsedExtension,
    X509Certificate, X509Name,
};

/// Maximum product of the numbers of names and limits.
const MAX_COMPARISONS: usize = 250_000;

/// Returns whether the certificates `below` an issuer keep to its limits.
pub(super) fn are_kept(issuer: &X509Certificate<'_>, below: &[X509Certificate<'_>]) -> bool {
    issuer.extensions().iter().all(|extension| {
        let ParsedExtension::NameConstraints(limits) = extension.parsed_extension() else {
            return true;
        };
        let lists = [&limits.permitted_subtrees, &limits.excluded_subtrees];
        let lengths = Vec::from_iter(lists.into_iter().flatten().map(Vec::len));
        let names = Vec::from_iter(below.iter().flat_map(names));
        // The parser leaves out a malformed list.
        count_members(extension.value) == Some(lengths.len())
            && names.len() * lengths.iter().sum::<usize>() <= MAX_COMPARISONS
            && names.iter().all(|name| allows(limits, name))
    })
}

/// Returns the number of members of a sequence in DER.
fn count_members(sequence: &[u8]) -> Option<usize> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    let mut count = 0;
    while !rest.is_empty() {
        rest = Any::from_der(rest).ok()?.0;
        count += 1;
    }
    Some(count)
}

fn names<'a>(certificate: &'a X509Certificate<'_>) -> Vec<GeneralName<'a>> {
    let mut names = Vec::new();
    if certificate.subject().iter().next().is_some() {
        names.push(GeneralName::DirectoryName(certificate.subject().clone()));
    }
    for extension in certificate.extensions() {
        if let ParsedExtension::SubjectAlternativeName(more) = extension.parsed_extension() {
            names.extend(more.general_names.iter().cloned());
        }
    }
    names
}

fn allows(limits: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    let permitted = of_kind(limits.permitted_subtrees.as_deref(), name);
    let excluded = of_kind(limits.excluded_subtrees.as_deref(), name);
    !matches!(name, GeneralName::Invalid(..))
        && (permitted.is_empty()
            || permitted
                .iter()
                .any(|base| is_inside(name, base) == Some(true)))
        && excluded
            .iter()
            .all(|base| is_inside(name, base) == Some(false) && !is_wildcard_for(name, base))
}

/// Returns the limits that apply to a name. A malformed one applies to all.
fn of_kind<'a>(
    subtrees: Option<&'a [GeneralSubtree<'a>]>,
    name: &GeneralName<'a>,
) -> Vec<&'a GeneralName<'a>> {
    let bases = subtrees.into_iter().flatten().map(|subtree| &subtree.base);
    bases
        .filter(|base| {
            discriminant(*base) == discriminant(name) || matches!(base, GeneralName::Invalid(..))
        })
        .collect()
}

/// Returns `None` if the two cannot be compared.
fn is_inside(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    Some(match (name, base) {
        (GeneralName::DNSName(name), GeneralName::DNSName(base)) => is_in_domain(name, base)?,
        (GeneralName::RFC822Name(name), GeneralName::RFC822Name(base)) if base.contains('@') => {
            name.eq_ignore_ascii_case(base)
        }
        (GeneralName::RFC822Name(name), GeneralName::RFC822Name(base)) => {
            is_in_domain(name.rsplit_once('@')?.1, base)?
        }
        (GeneralName::URI(name), GeneralName::URI(base)) => {
            let uri = name.parse::<http::Uri>().ok()?;
            let is_name = |host: &&str| host.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
            is_in_domain(uri.host().filter(is_name)?, base)?
        }
        (GeneralName::IPAddress(address), GeneralName::IPAddress(base))
            if matches!(base.len(), 8 | 32) =>
        {
            let (network, mask) = base.split_at(base.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            address.len() * 2 == base.len() && bytes.all(|((a, b), mask)| a & mask == b & mask)
        }
        (GeneralName::DirectoryName(name), GeneralName::DirectoryName(base)) => {
            parts(name)?.starts_with(&parts(base)?)
        }
        _ => return None,
    })
}

/// A domain with a leading dot has only the names below it. An empty one has all names. Returns `None` for a
/// malformed domain.
fn is_in_domain(name: &str, domain: &str) -> Option<bool> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if domain.ends_with('.') || domain.contains("..") || !domain.bytes().all(is_plain) {
        return None;
    }
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let domain = domain.to_ascii_lowercase();
    Some(name.strip_suffix(&domain).is_some_and(|rest| {
        rest.is_empty() || rest.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    }))
}

/// Returns whether a name such as `*.example.org` also stands for the host `base`.
fn is_wildcard_for(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    let (GeneralName::DNSName(name), GeneralName::DNSName(base)) = (name, base) else {
        return false;
    };
    let domains = name.strip_prefix("*.").zip(base.split_once('.'));
    domains.is_some_and(|(own, (_, other))| own.trim_end_matches('.').eq_ignore_ascii_case(other))
}

/// Returns the parts of a subject in a form in which letter case and spaces do not count.
fn parts(name: &X509Name<'_>) -> Option<Vec<String>> {
    let part = |part: &AttributeTypeAndValue<'_>| {
        let words = Vec::from_iter(part.as_str().ok()?.split_whitespace());
        Some(format!(
            "{}={}",
            part.attr_type(),
            words.join(" ").to_lowercase()
        ))
    };
    name.iter_attributes().map(part).collect()
}
