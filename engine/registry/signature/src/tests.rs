use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::signature::{ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::*;
use crate::signature::{claim, statement};

const IMAGE: &str = "sha256:1111";
const OTHER: &str = "sha256:2222";

fn key() -> PrivateKey {
    PrivateKey::generate().unwrap()
}

#[test]
fn a_signature_holds_only_for_its_key_and_its_digest() {
    let signer = key();
    for form in [Form::Bundle, Form::Tag] {
        let signature = Signature::new(&signer, form, "app", IMAGE).unwrap();

        assert_eq!(signature.form(), form);
        assert!(signature.is_valid(signer.public(), IMAGE));
        assert!(!signature.is_valid(signer.public(), OTHER));
        assert!(!signature.is_valid(key().public(), IMAGE));
    }
}

#[test]
fn a_changed_payload_is_invalid() {
    let key = key();
    let encoded = |digest| BASE64_STANDARD.encode(statement(digest).to_string());
    for form in [Form::Bundle, Form::Tag] {
        let mut signature = Signature::new(&key, form, "app", IMAGE).unwrap();
        match &mut signature {
            Signature::Bundle { blob } => *blob = blob.replace(&encoded(IMAGE), &encoded(OTHER)),
            Signature::Tag { blob, .. } => *blob = blob.replace(IMAGE, OTHER),
        }

        assert!(signature.is_about(OTHER));
        assert!(!signature.is_valid(key.public(), OTHER));
    }
}

#[test]
fn other_signed_documents_are_no_signatures() {
    let key = key();
    let mut attestation = statement(IMAGE);
    attestation["predicateType"] = "https://spdx.dev/Document".into();
    let mut other_claim = claim("app", IMAGE);
    other_claim["critical"]["type"] = "a report".into();

    for signed in [
        Signature::bundle(&key, &attestation),
        Signature::tag(&key, &other_claim),
        Signature::tag(&key, &claim(&"a".repeat(MAX_SIGNATURE_BYTES), IMAGE)),
    ] {
        assert!(!signed.unwrap().is_valid(key.public(), IMAGE));
    }
}

#[test]
fn a_private_key_opens_only_with_its_password() {
    let key = key();
    let text = key.to_pem(b"right").unwrap();
    let wrong = PrivateKey::from_pem(&text, b"wrong").unwrap_err();
    assert_eq!(wrong, PrivateKeyError::Password);

    let older = text.replace("SIGSTORE", "COSIGN").replace('\n', "\r\n");
    let opened = PrivateKey::from_pem(&older, b"right").unwrap();
    assert_eq!(opened.public().to_pem(), key.public().to_pem());
}

#[test]
fn a_private_key_cannot_ask_for_all_memory() {
    let sealed = sealed::seal(b"secret", b"").unwrap();
    let greedy = sealed.replace(":65536", ":1099511627776");
    let error = sealed::open(greedy.as_bytes(), b"").unwrap_err();
    assert_eq!(error, PrivateKeyError::Encryption);
}

#[test]
fn a_public_key_survives_editors_and_labels() {
    let key = key().public().clone();
    let saved = format!("\u{feff}{}\r\n", key.to_pem().replace('\n', "\r\n"));
    let line = PublicKey::from_pem(&saved).unwrap().to_base64();
    let read = PublicKey::from_base64(&line).unwrap();
    assert_eq!(read.fingerprint(), key.fingerprint());
}

#[test]
fn wrong_files_are_refused_with_the_reason() {
    let public = key().public().to_pem();
    let p384 = EcdsaKeyPair::generate(&ECDSA_P384_SHA384_ASN1_SIGNING).unwrap();
    let p384 = to_pem("PUBLIC KEY", p384.public_key().as_der().unwrap().as_ref());
    for (text, expected) in [
        (String::new(), PublicKeyError::Pem),
        (public.repeat(2), PublicKeyError::Pem),
        (to_pem("EC PRIVATE KEY", b"x"), PublicKeyError::Private),
        (p384, PublicKeyError::Algorithm),
    ] {
        assert_eq!(PublicKey::from_pem(&text).unwrap_err(), expected);
    }

    let error = PrivateKey::from_pem(&public, b"").unwrap_err();
    assert_eq!(error, PrivateKeyError::Public);
}
