//! Unsigned PKCS #7 "certs-only" messages (RFC 5652, 5; RFC 5272, 4.1), used in EST responses.

use rustls_pki_types::CertificateDer;
use yasna::{Tag, construct_der, models::ObjectIdentifier};

const DATA: &[u64] = &[1, 2, 840, 113_549, 1, 7, 1];
const SIGNED_DATA: &[u64] = &[1, 2, 840, 113_549, 1, 7, 2];

/// Encodes the message as DER.
pub fn certificates_only(certificates: &[CertificateDer<'_>]) -> Vec<u8> {
    let oid = ObjectIdentifier::from_slice;
    construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_oid(&oid(SIGNED_DATA));
            writer.next().write_tagged(Tag::context(0), |writer| {
                writer.write_sequence(|writer| {
                    writer.next().write_i64(1);
                    // No digest algorithms, because there are no signers.
                    writer.next().write_set(|_| ());
                    writer.next().write_sequence(|writer| {
                        writer.next().write_oid(&oid(DATA));
                    });

                    writer
                        .next()
                        .write_tagged_implicit(Tag::context(0), |writer| {
                            writer.write_set_of(|writer| {
                                for certificate in certificates {
                                    writer.next().write_der(certificate);
                                }
                            });
                        });
                    writer.next().write_set(|_| ());
                });
            });
        });
    })
}
