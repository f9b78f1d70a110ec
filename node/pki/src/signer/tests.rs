use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::pem::PemObject;

use super::*;
use crate::{CertificateIdentity, CsrError, Issuers, ValidityStatus, certificates_only};

const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
const YEAR: Duration = Duration::from_hours(24 * 365);

/// CSRs from `openssl req -new`. The P-256 one requests CA and server extensions.
const REQUESTS: [(&str, &str); 4] = [
    ("rsa", include_str!("../requests/rsa.pem")),
    ("p256", include_str!("../requests/p256.pem")),
    ("p384", include_str!("../requests/p384.pem")),
    ("ed25519", include_str!("../requests/ed25519.pem")),
];

fn device(name: &str) -> DeviceId {
    DeviceId::parse(name).expect("valid id")
}

#[test]
fn a_csr_yields_a_device_certificate_regardless_of_its_extensions() {
    let signer = Signer::create("test", NOW).unwrap();
    let issuers = Issuers::from_certificates(&[signer.certificate().der.clone()]).unwrap();
    for (name, pem) in REQUESTS {
        let request = SigningRequest::read(pem.as_bytes()).expect(name);
        assert_eq!(request.common_name(), Some(name));
        let issued = signer.sign_device(&device("cam-1"), &request, YEAR, NOW);
        let issued = issued.expect(name);
        assert_eq!(
            CertificateIdentity::from_certificate(&issued.der)
                .unwrap()
                .common_name,
            "cam-1"
        );
        let (_, parsed) = X509Certificate::from_der(&issued.der).unwrap();
        assert!(!parsed.is_ca(), "{name}");
        assert!(parsed.subject_alternative_name().unwrap().is_none());
        assert_eq!(parsed.subject().iter_organization().count(), 0);
        parsed
            .verify_signature(Some(&issuer_key(&signer)))
            .expect("signed by the CA");
        let period = issuers
            .period(std::slice::from_ref(&issued.der))
            .unwrap()
            .unwrap();
        assert_eq!(period.status_at(NOW), ValidityStatus::Valid);
        assert_eq!(
            period.status_at(NOW + YEAR + Duration::from_secs(1)),
            ValidityStatus::Expired
        );
        assert_eq!(
            CertificateDer::from_pem_slice(issued.pem.as_bytes()).unwrap(),
            issued.der
        );
    }
}

fn issuer_key(signer: &Signer) -> x509_parser::x509::SubjectPublicKeyInfo<'_> {
    let (_, parsed) = X509Certificate::from_der(&signer.certificate().der).unwrap();
    parsed.tbs_certificate.subject_pki
}

#[test]
fn a_csr_parses_from_pem_der_and_base64() {
    let (_, pem) = REQUESTS[0];
    let lines = pem.lines().filter(|line| !line.starts_with('-'));
    let body: Vec<_> = lines.collect();
    let der = STANDARD.decode(body.concat()).unwrap();
    let old = pem.replace("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST");
    for form in [
        pem.as_bytes(),
        pem.replace('\n', "\r\n").as_bytes(),
        old.as_bytes(),
        body.join("\n").as_bytes(),
        body.concat().as_bytes(),
        der.as_slice(),
    ] {
        let read = SigningRequest::read(form).unwrap();
        assert_eq!(read.common_name(), Some("rsa"));
    }
}

#[test]
fn an_invalid_csr_is_rejected_with_a_reason() {
    let refused = |bytes: &[u8]| SigningRequest::read(bytes).unwrap_err();
    let weak = refused(include_bytes!("../requests/rsa-1024.pem"));
    assert!(weak.to_string().contains("RSA of 1024 bits"), "{weak}");
    let foreign = refused(include_bytes!("../requests/p521.pem"));
    assert!(foreign.to_string().contains("1.3.132.0.35"), "{foreign}");
    let key = refused(include_bytes!("../requests/pkcs1.key"));
    assert_eq!(key, CsrError::PrivateKey);
    let (_, pem) = REQUESTS[1];
    let der: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let mut forged = STANDARD.decode(der).unwrap();
    // Change one letter of the signed name.
    let at = forged.windows(4).position(|four| four == b"p256").unwrap();
    forged[at] = b'q';
    assert_eq!(refused(&forged), CsrError::Signature);
    let digest = include_bytes!("../requests/ecdsa-sha512.csr");
    assert_eq!(refused(digest), CsrError::Digest);
    for nothing in [&b""[..], b"hello", &[0x30, 0x82, 1], &vec![b'A'; 20_000]] {
        assert_eq!(refused(nothing), CsrError::Malformed);
    }
}

#[test]
fn the_key_of_a_certificate_can_be_recertified() {
    let signer = Signer::create("test", NOW).unwrap();
    let (factory, _) = signer.issue_device(&device("batch-7"), YEAR, NOW).unwrap();
    let request = SigningRequest::from_certificate(&factory.der).unwrap();
    let issued = signer.sign_device(&device("cam-1"), &request, YEAR, NOW);
    assert_eq!(public_key(&issued.unwrap().der), public_key(&factory.der));
}

#[test]
fn a_certificate_expires_no_later_than_its_ca() {
    let signer = Signer::create("test", NOW).unwrap();
    let late = NOW + YEAR * 9 + YEAR / 2;
    let (issued, _) = signer.issue_device(&device("lamp"), YEAR, late).unwrap();
    let end = ValidityPeriod::from_certificate(&issued.der)
        .unwrap()
        .not_after;
    assert_eq!(end, signer.period().not_after);
    let over = signer.issue_device(&device("lamp"), YEAR, NOW + TEN_YEARS + YEAR);
    assert!(matches!(over, Err(SignerError::Expired(_))));
}

#[test]
fn a_ca_key_must_match_its_certificate_in_any_key_format() {
    let signer = Signer::create("ours", NOW).unwrap();
    let (certificate, key) = (&signer.certificate().pem, signer.key());
    assert_eq!(
        Signer::read(certificate, &key).unwrap().certificate(),
        signer.certificate()
    );
    let other_key = Signer::create("ours", NOW).unwrap().key();
    let refused = Signer::read(certificate, &other_key);
    assert!(matches!(refused, Err(SignerError::Mismatch)));
    for key in [
        include_str!("../requests/pkcs1.key"),
        include_str!("../requests/sec1.key"),
    ] {
        let refused = Signer::read(certificate, key);
        assert!(
            matches!(refused, Err(SignerError::Mismatch)),
            "the key should parse: {refused:?}"
        );
    }
    let refused = Signer::read(certificate, "-----BEGIN PRIVATE KEY-----");
    assert!(matches!(refused, Err(SignerError::Key)));
}

/// Active Directory names its CAs like this.
#[test]
fn a_ca_with_repeated_attributes_in_its_name_signs_certificates_and_crls() {
    let signer = Signer::read(
        include_str!("../requests/two-dc.pem"),
        include_str!("../requests/two-dc.key"),
    );
    let signer = signer.unwrap();
    let now = Timestamp::from_millis(u64::try_from(signer.period().not_before).unwrap() * 1000);
    let ca = signer.certificate().der.clone();
    let (leaf, _key) = signer.issue_device(&device("cam-1"), YEAR, now).unwrap();
    assert_eq!(
        crate::verify_client(std::slice::from_ref(&ca), &[leaf.der], now),
        Ok(())
    );
    let list = signer.revocation_list(&[], now).unwrap();
    let (_, list) = x509_parser::parse_x509_crl(&list).unwrap();
    let (_, ca) = X509Certificate::from_der(&ca).unwrap();
    assert_eq!(list.issuer().as_raw(), ca.subject().as_raw());
    assert!(list.verify_signature(ca.public_key()).is_ok());
}

#[test]
fn an_intermediate_ca_signs_devices_but_not_cas() {
    let root = Signer::create("root", NOW).unwrap();
    let site = root.intermediate("hq", NOW).unwrap();
    let (issued, _) = site.issue_device(&device("lamp"), YEAR, NOW).unwrap();
    let chain = [issued.der, site.certificate().der.clone()];
    let issuers = Issuers::from_certificates(&[root.certificate().der.clone()]).unwrap();
    assert!(issuers.period(&chain).unwrap().is_some());
    let refused = site.intermediate("lobby", NOW);
    assert!(matches!(refused, Err(SignerError::NoIntermediates)));
}

#[test]
fn a_bundle_has_the_certificates_and_no_signature() {
    let root = Signer::create("root", NOW).unwrap();
    let site = root.intermediate("hq", NOW).unwrap();
    let certificates = [&root, &site].map(|signer| signer.certificate().der.clone());
    let bundle = certificates_only(&certificates);
    for certificate in &certificates {
        let mut windows = bundle.windows(certificate.len());
        assert!(windows.any(|window| window == certificate.as_ref()));
    }
    // SEQUENCE { OID signedData … SET {} }: no signers.
    assert!(bundle.ends_with(&[0x31, 0x00]));
    let (rest, outer) = x509_parser::der_parser::parse_der(&bundle).unwrap();
    assert!(rest.is_empty() && outer.as_sequence().unwrap().len() == 2);
}

#[test]
fn a_claim_certificate_names_its_template_and_cannot_name_a_device() {
    let signer = Signer::create("test", NOW).unwrap();
    let (issued, _key) = signer.issue_claim("lamps", YEAR, NOW).unwrap();
    let name = CertificateIdentity::from_certificate(&issued.der)
        .unwrap()
        .common_name;
    assert_eq!(template_of_claim(&name), Some("lamps"));
    assert!(DeviceId::parse(&name).is_err());
    assert_eq!(template_of_claim("batch-7"), None);
}

#[test]
fn a_csr_gets_a_subject_of_its_own_that_names_no_device() {
    let now = Timestamp::from_millis(1_790_000_000_000);
    let signer = Signer::create("test", now).unwrap();
    let mut params = leaf_params("vault", ExtendedKeyUsagePurpose::ClientAuth);
    params.is_ca = IsCa::NoCa;
    params
        .distinguished_name
        .push(DnType::OrganizationName, "admins");
    let [first, second] = [false, true].map(|is_trusted| {
        let csr = params.serialize_request(&keys::new_key().unwrap()).unwrap();
        let request = SigningRequest::read(csr.der())
            .unwrap()
            .with_trusted_subject(is_trusted);
        let certificate = signer.sign_unnamed(&request, DAY, now).unwrap().der;
        let fields = crate::certificate_fields(&certificate);
        assert_eq!(
            fields.iter().any(|(_, value)| value == "admins"),
            is_trusted
        );
        crate::identity::subject(&certificate)
    });
    assert_ne!(first, second);
    assert!(first.starts_with("vault ") && DeviceId::parse(&first).is_err());
}
