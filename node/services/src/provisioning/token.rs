//! Certificate ownership tokens. They are stateless, and any node can decrypt them.

use umbel_core::{
    certificates::{CertificateId, OWNERSHIP_TOKEN_TTL},
    time::Timestamp,
};

use crate::catalog::SecretCipher;

/// Keeps other ciphertexts from being accepted as tokens.
const ENCRYPTION_CONTEXT: &str = "provisioning/token";

pub(super) fn issue_token(
    cipher: &SecretCipher,
    id: CertificateId,
    now: Timestamp,
) -> Option<String> {
    let expires_at = (now + OWNERSHIP_TOKEN_TTL).millis();
    cipher.encrypt(ENCRYPTION_CONTEXT, &format!("{id} {expires_at}"))
}

/// Returns the token's certificate, or `None` if the token is invalid or expired.
pub(super) fn open(cipher: &SecretCipher, token: &str, now: Timestamp) -> Option<CertificateId> {
    let text = cipher.decrypt(ENCRYPTION_CONTEXT, token)?;
    let (id, expires_at) = text.split_once(' ')?;
    let expires_at = Timestamp::from_millis(expires_at.parse().ok()?);
    (now < expires_at).then(|| id.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use umbel_core::cluster::Secret;

    use super::*;

    #[test]
    fn token_is_valid_for_an_hour_in_its_cluster() {
        let sealer = |byte| SecretCipher::new(&Secret::new(vec![byte; 32])).unwrap();
        let (id, now) = (
            CertificateId::new([7; 32]),
            Timestamp::from_millis(1_000_000),
        );
        let token = issue_token(&sealer(1), id, now).unwrap();
        assert!(token.len() <= 512, "the buffers of small clients");
        assert_eq!(open(&sealer(1), &token, now), Some(id));
        assert_eq!(open(&sealer(1), &token, now + OWNERSHIP_TOKEN_TTL), None);
        assert_eq!(open(&sealer(2), &token, now), None);
        assert_eq!(open(&sealer(1), "", now), None);
    }
}
