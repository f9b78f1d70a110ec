//! Verifies the signature, issuer, audience and validity period of ID tokens.

use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind, Validation,
    crypto::{CryptoProvider, JwtVerifier, KeyUtils},
    decode, decode_header,
    errors::{Error, ErrorKind},
    jwk::{Jwk, PublicKeyUse},
    signature,
};
use ring::signature as checks;
use serde_json::{Map, Value};

use super::client::OidcError;

/// Maximum number of keys to try for a token without a key ID.
const KEYS_MAX: usize = 16;

/// Verify-only provider backed by `ring`, which TLS also uses.
static RING_PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| {
        let (algorithm, key) = (*algorithm, key.clone());
        Ok(Box::new(Verifier { algorithm, key }))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// Accepted RSA algorithms. Shared-secret algorithms are not accepted.
static RSA_ALGORITHMS: [(Algorithm, &checks::RsaParameters); 6] = [
    (Algorithm::RS256, &checks::RSA_PKCS1_2048_8192_SHA256),
    (Algorithm::RS384, &checks::RSA_PKCS1_2048_8192_SHA384),
    (Algorithm::RS512, &checks::RSA_PKCS1_2048_8192_SHA512),
    (Algorithm::PS256, &checks::RSA_PSS_2048_8192_SHA256),
    (Algorithm::PS384, &checks::RSA_PSS_2048_8192_SHA384),
    (Algorithm::PS512, &checks::RSA_PSS_2048_8192_SHA512),
];
static CURVE_ALGORITHMS: [(Algorithm, &dyn checks::VerificationAlgorithm); 3] = [
    (Algorithm::ES256, &checks::ECDSA_P256_SHA256_FIXED),
    (Algorithm::ES384, &checks::ECDSA_P384_SHA384_FIXED),
    (Algorithm::EdDSA, &checks::ED25519),
];

struct Verifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for Verifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl signature::Verifier<Vec<u8>> for Verifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let by_rsa = RSA_ALGORITHMS
            .iter()
            .find(|(known, _)| *known == self.algorithm);
        let by_curve = CURVE_ALGORITHMS
            .iter()
            .find(|(known, _)| *known == self.algorithm);
        // The key type must match the algorithm.
        let checked = match (self.key.kind(), by_rsa, by_curve) {
            (DecodingKeyKind::RsaModulusExponent { n, e }, Some((_, by)), _) => {
                checks::RsaPublicKeyComponents { n, e }.verify(by, message, signature)
            },
            (DecodingKeyKind::SecretOrDer(key), _, Some((_, by))) => {
                checks::UnparsedPublicKey::new(*by, key).verify(message, signature)
            },
            _ => return Err(signature::Error::new()),
        };
        checked.map_err(|_unspecified| signature::Error::new())
    }
}

/// Returns the claims if one of `keys` signed the token and `issuer` issued it to `client`.
pub(super) fn verify_id_token(
    token: &str,
    keys: &[Value],
    issuer: &str,
    client: &str,
) -> Result<Map<String, Value>, OidcError> {
    // Only the first call in a process has an effect.
    RING_PROVIDER.install_default().unwrap_or_default();
    let odd = |error: Error| OidcError::InvalidToken(describe_error(&error));
    let header = decode_header(token).map_err(odd)?;
    if matches!(
        header.alg,
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512
    ) {
        return Err(OidcError::InvalidToken(format!(
            "the ID token is signed with the client secret ({:?}), which Umbel does not accept: select an RSA or EC signing key at the provider",
            header.alg
        )));
    }
    let mut validation = Validation::new(header.alg);
    validation.set_audience(&[client]);
    validation.set_issuer(&[issuer]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.validate_nbf = true;
    // Skip unsupported key types.
    let keys = keys
        .iter()
        .filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
    let fitting = keys.filter(|key| {
        let is_named = header.kid.is_none() || key.common.key_id == header.kid;
        is_named && key.common.public_key_use != Some(PublicKeyUse::Encryption)
    });
    let mut why = OidcError::InvalidToken(
        "it was signed with a key that the provider does not publish".to_owned(),
    );
    for key in fitting.take(KEYS_MAX) {
        let Ok(key) = DecodingKey::from_jwk(&key) else {
            continue;
        };
        match decode(token, &key, &validation) {
            Ok(token) => return Ok(token.claims),
            Err(error) => why = odd(error),
        }
    }
    Err(why)
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "rare errors use the crate's message"
)]
fn describe_error(error: &Error) -> String {
    let why = match error.kind() {
        ErrorKind::ExpiredSignature => "it has expired, or the clocks differ",
        ErrorKind::ImmatureSignature => "it is not valid yet, or the clocks differ",
        ErrorKind::InvalidAudience => "it is for another client",
        ErrorKind::InvalidIssuer => "it is from another provider",
        ErrorKind::InvalidSignature => "its signature is wrong",
        ErrorKind::InvalidAlgorithm | ErrorKind::UnsupportedAlgorithm => {
            "its signature algorithm is not supported"
        },
        _ => return error.to_string(),
    };
    why.to_owned()
}

/// Like [`verify_id_token`], for the token of an MQTT client.
pub(crate) fn verify_jwt(
    token: &str,
    keys: &[Value],
    issuer: &str,
    audience: &str,
) -> Option<Map<String, Value>> {
    verify_id_token(token, keys, issuer, audience)
        .inspect_err(|error| tracing::debug!(?error, "token rejected"))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_signed_with_the_client_secret_names_the_setting_to_change() {
        // The header is {"alg":"HS256"}.
        let failure = verify_id_token("eyJhbGciOiJIUzI1NiJ9.e30.c2ln", &[], "issuer", "client");
        assert!(
            matches!(failure, Err(OidcError::InvalidToken(why)) if why.contains("signing key"))
        );
    }
}
