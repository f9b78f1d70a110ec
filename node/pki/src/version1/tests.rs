use std::{sync::Arc, time::Duration};

use rcgen::{KeyPair, SigningKey as _};
use rustls::{
    ClientConfig, ClientConnection, ServerConfig, ServerConnection, SupportedProtocolVersion,
    pki_types::{PrivateKeyDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use umbel_core::ids::DeviceId;

use super::*;
use crate::{Signer, client_verifier, new_key::NewKey, provider, verify_client};

const DAY: Duration = Duration::from_hours(24);

fn now() -> Timestamp {
    Timestamp::from_millis(UnixTime::now().as_secs() * 1000)
}

/// A device certificate without the version field and the extensions, and its key.
fn issue(ca: &Signer) -> (CertificateDer<'static>, String) {
    let (leaf, key) = ca
        .issue_device(&DeviceId::parse("door").unwrap(), DAY, now())
        .unwrap();
    let signed = SignedDer::parse(&leaf.der).unwrap();
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method is not generic over both lifetimes"
    )]
    let fields = yasna::parse_der(&signed.content, |sequence| {
        sequence.collect_sequence_of(|field| field.read_der())
    });
    let content = der_sequence(&fields.unwrap()[1..7].concat());
    let signature = ca.issuer().key().sign(&content).unwrap();
    let der = yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| {
            sequence.next().write_der(&content);
            sequence.next().write_tagged_der(&signed.algorithm);
            sequence
                .next()
                .write_bitvec_bytes(&signature, signature.len() * 8);
        });
    });
    (der.into(), key)
}

fn handshake(
    ca: &Signer,
    leaf: CertificateDer<'static>,
    key: &str,
    version: &'static SupportedProtocolVersion,
) -> Result<(), Error> {
    let parse_key = |pem: &str| PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate().der.clone())?;
    let (roots, names) = (
        Arc::new(roots),
        vec![rcgen::SanType::DnsName("a".try_into().unwrap())],
    );
    let server_key = NewKey::generate(umbel_core::certificates::KeyKind::default()).unwrap();
    let (server_certificate, server_key) =
        ca.issue_server(names, "a", server_key, DAY, now()).unwrap();
    let server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[version])?
        .with_client_cert_verifier(client_verifier(Arc::clone(&roots), false).unwrap())
        .with_single_cert(vec![server_certificate.der], parse_key(&server_key))?;
    let key = provider().key_provider.load_private_key(parse_key(key))?;
    let resolver = SingleCertAndKey::from(CertifiedKey::new(vec![leaf], key));
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[version])?
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(resolver));
    let mut server = ServerConnection::new(Arc::new(server))?;
    let mut client = ClientConnection::new(Arc::new(client), "a".try_into().unwrap())?;
    while server.is_handshaking() {
        let (mut to_server, mut to_client) = (Vec::new(), Vec::new());
        client.write_tls(&mut to_server).unwrap();
        server.read_tls(&mut to_server.as_slice()).unwrap();
        server.process_new_packets()?;
        server.write_tls(&mut to_client).unwrap();
        client.read_tls(&mut to_client.as_slice()).unwrap();
        client.process_new_packets()?;
    }
    Ok(())
}

#[test]
fn a_version_1_certificate_needs_its_key_a_trusted_signature_and_a_valid_period() {
    let [ca, impostor] = [(); 2].map(|()| Signer::create("same name", now()).unwrap());
    let (leaf, key) = issue(&ca);
    assert!(Version1::parse(&leaf).is_some());
    let other_key = KeyPair::generate().unwrap().serialize_pem();
    let (forged, forged_key) = issue(&impostor);
    for version in [&TLS12, &TLS13] {
        assert_eq!(handshake(&ca, leaf.clone(), &key, version), Ok(()));
        assert!(handshake(&ca, leaf.clone(), &other_key, version).is_err());
        assert!(handshake(&ca, forged.clone(), &forged_key, version).is_err());
    }
    let late = verify_client(&[ca.certificate().der.clone()], &[leaf], now() + 2 * DAY);
    assert_eq!(late, Err(CertificateError::Expired.into()));
}
