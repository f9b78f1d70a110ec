//! The outer structure that certificates and CRLs share (RFC 5280, 4.1 and 5.1).

use rcgen::SigningKey;
use yasna::{ASN1Result, models::TaggedDerValue};

/// A signed object, split into its three fields.
pub(crate) struct SignedDer {
    /// The signed part, as DER.
    pub(crate) content: Vec<u8>,
    pub(crate) algorithm: TaggedDerValue,
    pub(crate) signature: Vec<u8>,
}

impl SignedDer {
    pub(crate) fn parse(der: &[u8]) -> ASN1Result<Self> {
        yasna::parse_der(der, |reader| {
            reader.read_sequence(|fields| {
                Ok(Self {
                    content: fields.next().read_der()?,
                    algorithm: fields.next().read_tagged_der()?,
                    signature: fields.next().read_bitvec_bytes()?.0,
                })
            })
        })
    }
}

/// Sets field number `issuer_index` of the signed part to the DER of `issuer`, and signs again if that changed it. rcgen keeps only one
/// attribute of each type in a name, so it garbles the names of Active Directory CAs, which have two `DC`.
pub(crate) fn with_issuer(
    der: &[u8],
    issuer_index: usize,
    issuer: &[u8],
    key: &impl SigningKey,
) -> Result<Vec<u8>, rcgen::Error> {
    let malformed = |_| rcgen::Error::CouldNotParseCertificate;
    let signed = SignedDer::parse(der).map_err(malformed)?;
    let fields = yasna::parse_der(&signed.content, |reader| {
        let mut fields = Vec::new();
        reader.read_sequence_of(|field| {
            fields.push(field.read_der()?);
            Ok(())
        })?;
        Ok(fields)
    });
    let mut fields = fields.map_err(malformed)?;

    match fields.get_mut(issuer_index) {
        Some(field) if field != issuer => issuer.clone_into(field),
        Some(_) | None => return Ok(der.to_vec()),
    }

    let content = yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| {
            for encoded in &fields {
                sequence.next().write_der(encoded);
            }
        });
    });
    let signature = key.sign(&content)?;
    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| {
            sequence.next().write_der(&content);
            sequence.next().write_tagged_der(&signed.algorithm);
            sequence
                .next()
                .write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}
