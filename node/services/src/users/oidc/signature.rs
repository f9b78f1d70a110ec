//! Whether a token is from the provider, for us, and of now.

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

use super::client::Failure;

/// Keys that are tried for a token that does not name its own.
const KEYS_MAX: usize = 16;

/// Checks signatures as TLS does here, and signs nothing.
static BY_RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| {
        let (algorithm, key) = (*algorithm, key.clone());
        Ok(Box::new(Verifier { algorithm, key }))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// What the signatures of a provider may be. A secret that both know is none.
static BY_RSA: [(Algorithm, &checks::RsaParameters); 6] = [
    (Algorithm::RS256, &checks::RSA_PKCS1_2048_8192_SHA256),
    (Algorithm::RS384, &checks::RSA_PKCS1_2048_8192_SHA384),
    (Algorithm::RS512, &checks::RSA_PKCS1_2048_8192_SHA512),
    (Algorithm::PS256, &checks::RSA_PSS_2048_8192_SHA256),
    (Algorithm::PS384, &checks::RSA_PSS_2048_8192_SHA384),
    (Algorithm::PS512, &checks::RSA_PSS_2048_8192_SHA512),
];
static BY_CURVE: [(Algorithm, &dyn checks::VerificationAlgorithm); 3] = [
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
        let by_rsa = BY_RSA.iter().find(|(known, _)| *known == self.algorithm);
        let by_curve = BY_CURVE.iter().find(|(known, _)| *known == self.algorithm);
        // A key of one kind never checks what another kind signed.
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

/// What a token says, if one of these keys signed it, and it was issued by this provider to this client.
pub(super) fn verified(
    token: &str,
    keys: &[Value],
    issuer: &str,
    client: &str,
) -> Result<Map<String, Value>, Failure> {
    // Once in a process; it is the same each time.
    BY_RING.install_default().unwrap_or_default();
    let odd = |error: Error| Failure::Word(told(&error));
    let header = decode_header(token).map_err(odd)?;
    if matches!(
        header.alg,
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512
    ) {
        return Err(Failure::Word(format!(
            "the ID token is signed with the client secret ({:?}), which Umbel does not accept: select an RSA or EC signing key at the provider",
            header.alg
        )));
    }
    let mut validation = Validation::new(header.alg);
    validation.set_audience(&[client]);
    validation.set_issuer(&[issuer]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.validate_nbf = true;
    // Keys of kinds that are not known here are somebody else's.
    let keys = keys
        .iter()
        .filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
    let fitting = keys.filter(|key| {
        let is_named = header.kid.is_none() || key.common.key_id == header.kid;
        is_named && key.common.public_key_use != Some(PublicKeyUse::Encryption)
    });
    let mut why =
        Failure::Word("it was signed with a key that the provider does not publish".to_owned());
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
    reason = "the crate has words of its own for what is rare"
)]
fn told(error: &Error) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_signed_with_the_client_secret_names_the_setting_to_change() {
        // The header is {"alg":"HS256"}.
        let failure = verified("eyJhbGciOiJIUzI1NiJ9.e30.c2ln", &[], "issuer", "client");
        assert!(matches!(failure, Err(Failure::Word(why)) if why.contains("signing key")));
    }
}
