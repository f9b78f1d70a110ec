//! Maps a certificate's subject to the parameters of AWS provisioning templates.

use std::collections::BTreeMap;

use rustls_pki_types::CertificateDer;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use crate::issued_by::certificate_id;

const PREFIX: &str = "AWS::IoT::Certificate::";
/// Subject attributes by OID (X.520).
const SUBJECT_ATTRIBUTES: [(&str, &str); 7] = [
    ("2.5.4.6", "Country"),
    ("2.5.4.10", "Organization"),
    ("2.5.4.11", "OrganizationalUnit"),
    ("2.5.4.46", "DistinguishedNameQualifier"),
    ("2.5.4.8", "StateName"),
    ("2.5.4.3", "CommonName"),
    ("2.5.4.5", "SerialNumber"),
];

/// Returns the template parameters that derive from a certificate. Uses the first of repeated
/// attributes, and skips values that are not text.
pub fn template_parameters(certificate: &CertificateDer<'_>) -> BTreeMap<String, String> {
    let id = certificate_id(certificate).to_string();
    let mut parameters = BTreeMap::from([(format!("{PREFIX}Id"), id)]);
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return parameters;
    };

    for attribute in parsed.subject().iter_attributes() {
        let oid = attribute.attr_type().to_id_string();
        let entry = SUBJECT_ATTRIBUTES.iter().find(|(entry, _)| *entry == oid);
        if let (Some((_, name)), Ok(value)) = (entry, attribute.as_str()) {
            let parameter = parameters.entry(format!("{PREFIX}{name}"));
            parameter.or_insert_with(|| value.to_owned());
        }
    }
    parameters
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn all_aws_subject_attributes_become_template_parameters() {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        let custom = |last| DnType::CustomDnType(vec![2, 5, 4, last]);
        let parts = [
            (DnType::CountryName, "DE"),
            (DnType::OrganizationName, "Acme"),
            (DnType::OrganizationalUnitName, "Lamps"),
            (custom(46), "q7"),
            (DnType::StateOrProvinceName, "Bavaria"),
            (DnType::CommonName, "lamp-1"),
            (custom(5), "0815"),
            (DnType::LocalityName, "Munich"),
        ];
        for (kind, value) in parts {
            params.distinguished_name.push(kind, value);
        }
        let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let actual = template_parameters(signed.der());
        let actual: Vec<_> = actual
            .iter()
            .map(|(name, value)| (name.strip_prefix(PREFIX).unwrap(), value.as_str()))
            .collect();
        let id = certificate_id(signed.der()).to_string();
        let expected = [
            ("CommonName", "lamp-1"),
            ("Country", "DE"),
            ("DistinguishedNameQualifier", "q7"),
            ("Id", id.as_str()),
            ("Organization", "Acme"),
            ("OrganizationalUnit", "Lamps"),
            ("SerialNumber", "0815"),
            ("StateName", "Bavaria"),
        ];
        assert_eq!(actual, expected);
    }
}
