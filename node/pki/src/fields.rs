//! The certificate fields that policy variables refer to.

use std::net::IpAddr;

use rustls_pki_types::CertificateDer;
use umbel_core::policy::NAME_ATTRIBUTES;
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
    prelude::FromDer,
};

/// Lists names such as `Subject.Country` with their values, in the order of the certificate.
pub fn certificate_fields(certificate: &CertificateDer<'_>) -> Vec<(String, String)> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return Vec::new();
    };

    let mut fields = vec![
        ("SerialNumber".to_owned(), parsed.serial.to_string()),
        ("Id".to_owned(), crate::identity::sha256_hex(certificate)),
    ];
    for (prefix, name) in [("Subject", parsed.subject()), ("Issuer", parsed.issuer())] {
        fields.extend(name.iter_attributes().filter_map(|attribute| {
            let oid = attribute.attr_type().to_id_string();
            let (_, field) = NAME_ATTRIBUTES
                .iter()
                .find(|(known_oid, _)| *known_oid == oid)?;
            Some((
                format!("{prefix}.{field}"),
                attribute.as_str().ok()?.to_owned(),
            ))
        }));
    }

    for extension in parsed.extensions() {
        let (prefix, names) = if let ParsedExtension::SubjectAlternativeName(names) =
            extension.parsed_extension()
        {
            ("Subject", &names.general_names)
        } else if let ParsedExtension::IssuerAlternativeName(names) = extension.parsed_extension() {
            ("Issuer", &names.general_names)
        } else {
            continue;
        };
        fields.extend(
            names
                .iter()
                .filter_map(alternative_name)
                .map(|(kind, value)| (format!("{prefix}.AlternativeName.{kind}"), value)),
        );
    }
    fields
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other names have no variable"
)]
fn alternative_name(name: &GeneralName<'_>) -> Option<(&'static str, String)> {
    Some(match *name {
        GeneralName::RFC822Name(text) => ("RFC822Name", text.to_owned()),
        GeneralName::DNSName(text) => ("DNSName", text.to_owned()),
        GeneralName::URI(text) => ("UniformResourceIdentifier", text.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => {
            ("IPAddress", IpAddr::from([a, b, c, d]).to_string())
        },
        GeneralName::IPAddress(bytes) => (
            "IPAddress",
            IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string(),
        ),
        _ => return None,
    })
}
