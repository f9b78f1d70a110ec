//! Public keys in JWK format (RFC 7517, 7518 and 8037), and the algorithms that they verify.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde_json::Value;
use umbel_core::json::truncate_for_display;

use super::{SignatureError, UnverifiedToken, equals_or_contains};

/// Maximum number of signature checks for a token without a key ID.
const ATTEMPTS_MAX: usize = 16;
/// 2,048 bits.
const MODULUS_BYTES_MIN: usize = 256;
/// The first byte of an uncompressed point (SEC 1).
const UNCOMPRESSED: u8 = 4;

/// Shared-secret algorithms are not accepted.
static ALGORITHMS: [Algorithm; 9] = [
    Algorithm::rsa("RS256", &signature::RSA_PKCS1_2048_8192_SHA256),
    Algorithm::rsa("RS384", &signature::RSA_PKCS1_2048_8192_SHA384),
    Algorithm::rsa("RS512", &signature::RSA_PKCS1_2048_8192_SHA512),
    Algorithm::rsa("PS256", &signature::RSA_PSS_2048_8192_SHA256),
    Algorithm::rsa("PS384", &signature::RSA_PSS_2048_8192_SHA384),
    Algorithm::rsa("PS512", &signature::RSA_PSS_2048_8192_SHA512),
    Algorithm::curve("ES256", Curve::P256, &signature::ECDSA_P256_SHA256_FIXED),
    Algorithm::curve("ES384", Curve::P384, &signature::ECDSA_P384_SHA384_FIXED),
    Algorithm::curve("EdDSA", Curve::Ed25519, &signature::ED25519),
];

pub(super) struct Algorithm {
    name: &'static str,
    scheme: Scheme,
}

enum Scheme {
    Rsa(&'static RsaParameters),
    Curve(Curve, &'static dyn VerificationAlgorithm),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Curve {
    P256,
    P384,
    Ed25519,
}

impl Algorithm {
    const fn rsa(name: &'static str, parameters: &'static RsaParameters) -> Self {
        let scheme = Scheme::Rsa(parameters);
        Self { name, scheme }
    }

    const fn curve(
        name: &'static str,
        curve: Curve,
        verifier: &'static dyn VerificationAlgorithm,
    ) -> Self {
        let scheme = Scheme::Curve(curve, verifier);
        Self { name, scheme }
    }

    pub(super) fn find(name: &str) -> Option<&'static Self> {
        // `Ed25519` is the newer name of `EdDSA` on this curve.
        let name = if name == "Ed25519" { "EdDSA" } else { name };
        ALGORITHMS.iter().find(|algorithm| algorithm.name == name)
    }
}

pub(crate) struct KeySet(Vec<Key>);

struct Key {
    id: Option<String>,
    /// The only algorithm that the key may verify.
    algorithm: Option<String>,
    /// The error names the field that makes the key unusable.
    material: Result<Material, &'static str>,
}

enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    Point(Curve, Vec<u8>),
}

impl KeySet {
    pub(crate) fn new(jwks: &[Value]) -> Self {
        let keys = jwks
            .iter()
            .filter(|jwk| jwk["kty"].is_string())
            .map(|jwk| Key {
                id: jwk["kid"].as_str().map(str::to_owned),
                algorithm: jwk["alg"].as_str().map(str::to_owned),
                material: read_material(jwk),
            });
        Self(keys.collect())
    }

    pub(super) fn verify(&self, token: &UnverifiedToken<'_>) -> Result<(), SignatureError> {
        let mut attempts = 0;
        let mut unsuitable_field = None;
        let is_candidate = |key: &&Key| token.key_id.is_none() || key.id == token.key_id;
        for key in self.0.iter().filter(is_candidate) {
            match key.has_signed(token) {
                Ok(true) => return Ok(()),
                Ok(false) => attempts += 1,
                Err(field) => unsuitable_field = Some(field),
            }
            if attempts == ATTEMPTS_MAX {
                break;
            }
        }

        Err(match unsuitable_field {
            _ if attempts > 0 => SignatureError::Mismatch,
            Some(field) => SignatureError::UnsuitableKey {
                algorithm: token.algorithm.name,
                field,
            },
            None => SignatureError::UnknownKey(truncate_for_display(
                token.key_id.as_deref().unwrap_or_default(),
            )),
        })
    }
}

impl Key {
    /// The error names the field of the key that does not fit the token's algorithm.
    fn has_signed(&self, token: &UnverifiedToken<'_>) -> Result<bool, &'static str> {
        let material = self.material.as_ref().map_err(|field| *field)?;
        if let Some(name) = &self.algorithm
            && Algorithm::find(name).is_none_or(|allowed| allowed.name != token.algorithm.name)
        {
            return Err("alg");
        }

        let message = token.signing_input.as_bytes();
        let result = match (material, &token.algorithm.scheme) {
            (Material::Rsa(key), Scheme::Rsa(parameters)) => {
                key.verify(parameters, message, &token.signature)
            },
            (Material::Point(curve, point), Scheme::Curve(expected, verifier))
                if curve == expected =>
            {
                UnparsedPublicKey::new(*verifier, point).verify(message, &token.signature)
            },
            (Material::Point(..), Scheme::Curve(..)) => return Err("crv"),
            _ => return Err("kty"),
        };
        Ok(result.is_ok())
    }
}

fn read_material(jwk: &Value) -> Result<Material, &'static str> {
    if jwk["use"] == "enc" {
        return Err("use");
    }
    // Some libraries write an empty list for a key without restrictions.
    let operations = &jwk["key_ops"];
    let is_unrestricted = operations.is_null() || operations.as_array().is_some_and(Vec::is_empty);
    if !is_unrestricted && !equals_or_contains(operations, "verify") {
        return Err("key_ops");
    }

    match (jwk["kty"].as_str(), jwk["crv"].as_str()) {
        (Some("RSA"), _) => {
            let n = read_integer(jwk, "n")?;
            let e = read_integer(jwk, "e")?;
            if n.len() < MODULUS_BYTES_MIN {
                return Err("n");
            }
            Ok(Material::Rsa(RsaPublicKeyComponents { n, e }))
        },
        (Some("EC"), Some("P-256")) => Ok(Material::Point(Curve::P256, read_point(jwk, 32)?)),
        (Some("EC"), Some("P-384")) => Ok(Material::Point(Curve::P384, read_point(jwk, 48)?)),
        (Some("OKP"), Some("Ed25519")) => {
            Ok(Material::Point(Curve::Ed25519, read_bytes(jwk, "x")?))
        },
        (Some("EC" | "OKP"), _) => Err("crv"),
        _ => Err("kty"),
    }
}

fn read_point(jwk: &Value, coordinate_bytes: usize) -> Result<Vec<u8>, &'static str> {
    let mut point = vec![UNCOMPRESSED];
    for field in ["x", "y"] {
        let coordinate = read_integer(jwk, field)?;
        let padding = coordinate_bytes
            .checked_sub(coordinate.len())
            .ok_or(field)?;
        point.extend(std::iter::repeat_n(0, padding).chain(coordinate));
    }
    Ok(point)
}

/// Removes leading zeros, which some providers add as a sign byte.
fn read_integer(jwk: &Value, field: &'static str) -> Result<Vec<u8>, &'static str> {
    let bytes = read_bytes(jwk, field)?;
    Ok(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Also accepts padding and the standard base64 alphabet.
fn read_bytes(jwk: &Value, field: &'static str) -> Result<Vec<u8>, &'static str> {
    let text = jwk[field].as_str().ok_or(field)?.trim_end_matches('=');
    URL_SAFE_NO_PAD
        .decode(text.replace('+', "-").replace('/', "_"))
        .or(Err(field))
}
