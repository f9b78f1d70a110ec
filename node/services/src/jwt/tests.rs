use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use ring::{
    rand::SystemRandom,
    signature::{
        self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair,
        RsaPublicKeyComponents,
    },
};
use serde_json::json;

use super::*;

pub(crate) const EXPECTED: ExpectedClaims<'static> = ExpectedClaims {
    issuer: "https://login.example.com",
    audience: "mqtt",
    audience_claim: "aud",
    now: Timestamp::from_millis(1_000_000),
};

/// Applies a merge patch to the top level of an object.
pub(crate) fn patched(mut object: Value, patch: &Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(patch.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

fn encode(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let valid = json!({"iss": EXPECTED.issuer, "aud": "mqtt", "sub": "ada", "exp": 2000});
    let parts =
        [header, &patched(valid, claims)].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let input = parts.join(".");
    format!("{input}.{}", URL_SAFE_NO_PAD.encode(sign(input.as_bytes())))
}

/// An Ed25519 key. The number is its seed and its key ID.
pub(crate) struct TestKey(pub(crate) u8);

impl TestKey {
    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[self.0; 32]).unwrap()
    }

    pub(crate) fn jwk(&self) -> Value {
        let x = URL_SAFE_NO_PAD.encode(self.pair().public_key());
        json!({"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": self.0.to_string(), "x": x})
    }

    pub(crate) fn token(&self, claims: &Value) -> String {
        self.token_with_header(&json!({}), claims)
    }

    fn token_with_header(&self, header: &Value, claims: &Value) -> String {
        let header = patched(json!({"alg": "EdDSA", "kid": self.0.to_string()}), header);
        encode(&header, claims, |input| {
            self.pair().sign(input).as_ref().to_vec()
        })
    }
}

fn rsa_pair() -> RsaKeyPair {
    RsaKeyPair::from_pkcs8(include_bytes!("rsa.pk8")).unwrap()
}

fn modulus() -> Vec<u8> {
    RsaPublicKeyComponents::<Vec<u8>>::from(rsa_pair().public()).n
}

fn rsa_jwk(patch: &Value) -> Value {
    patched(
        json!({"kty": "RSA", "e": "AQAB", "n": URL_SAFE_NO_PAD.encode(modulus())}),
        patch,
    )
}

fn rsa_token(algorithm: &str, encoding: &'static dyn RsaEncoding) -> String {
    encode(&json!({"alg": algorithm}), &json!({}), |input| {
        let mut signature = vec![0; modulus().len()];
        rsa_pair()
            .sign(encoding, &SystemRandom::new(), input, &mut signature)
            .unwrap();
        signature
    })
}

fn verify(token: &str, jwk: Value) -> Result<(), String> {
    let token = UnverifiedToken::parse(token, &EXPECTED)?;
    let result = token.verify(&KeySet::new(&[jwk]));
    result
        .map(|claims| assert_eq!(claims["sub"], "ada"))
        .map_err(|error| error.to_string())
}

#[test]
fn each_rsa_algorithm_verifies_its_signatures() {
    for token in [
        rsa_token("RS256", &signature::RSA_PKCS1_SHA256),
        rsa_token("RS384", &signature::RSA_PKCS1_SHA384),
        rsa_token("RS512", &signature::RSA_PKCS1_SHA512),
        rsa_token("PS256", &signature::RSA_PSS_SHA256),
        rsa_token("PS384", &signature::RSA_PSS_SHA384),
        rsa_token("PS512", &signature::RSA_PSS_SHA512),
    ] {
        assert_eq!(verify(&token, rsa_jwk(&json!({}))), Ok(()), "{token}");
    }
    let mislabeled = rsa_token("PS256", &signature::RSA_PKCS1_SHA256);
    assert!(verify(&mislabeled, rsa_jwk(&json!({}))).is_err());
}

#[test]
fn an_ecdsa_token_needs_a_key_on_its_curve() {
    let random = SystemRandom::new();
    for (name, curve, algorithm) in [
        (
            "ES256",
            "P-256",
            &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
        ),
        (
            "ES384",
            "P-384",
            &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
        ),
    ] {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap();
        let point = &pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let signed_x = URL_SAFE.encode([&[0], x].concat());
        let jwk = json!({"kty": "EC", "crv": curve, "x": signed_x, "y": URL_SAFE.encode(y)});
        let token = encode(&json!({"alg": name}), &json!({}), |input| {
            pair.sign(&random, input).unwrap().as_ref().to_vec()
        });

        assert_eq!(verify(&token, jwk), Ok(()), "{name}");
        let other_curve = patched(TestKey(1).jwk(), &json!({"alg": null}));
        assert!(verify(&token, other_curve).unwrap_err().contains("`crv`"));
    }
}

#[test]
fn a_key_may_have_padding_or_a_sign_byte_but_must_permit_the_algorithm() {
    let token = rsa_token("RS256", &signature::RSA_PKCS1_SHA256);
    for patch in [
        json!({"n": URL_SAFE.encode(modulus())}),
        json!({"n": STANDARD.encode([vec![0], modulus()].concat())}),
        json!({"alg": "RS256", "use": "sig", "key_ops": ["verify"]}),
        json!({"key_ops": []}),
    ] {
        assert_eq!(verify(&token, rsa_jwk(&patch)), Ok(()), "{patch}");
    }
    for (field, value) in [
        ("alg", json!("PS512")),
        ("alg", json!("RSA-OAEP")),
        ("key_ops", json!(["encrypt"])),
        ("use", json!("enc")),
        ("kty", json!("oct")),
        ("n", json!(URL_SAFE.encode([1; 128]))),
    ] {
        let error = verify(&token, rsa_jwk(&json!({field: value}))).unwrap_err();
        assert!(error.ends_with(&format!("`{field}`")), "{error}");
    }
}

#[test]
fn the_variants_that_providers_send_are_accepted() {
    for (header, claims) in [
        (json!({"alg": "Ed25519"}), json!({"exp": 2000.25})),
        (json!({"typ": "at+jwt"}), json!({"aud": ["web", "mqtt"]})),
        (json!({"kid": null, "ver": 2}), json!({"nbf": 1030.0})),
    ] {
        let token = TestKey(1).token_with_header(&header, &claims);
        assert_eq!(
            verify(&token, TestKey(1).jwk()),
            Ok(()),
            "{header} {claims}"
        );
    }
}

#[test]
fn a_rejection_names_its_cause() {
    let with_header = |header| TestKey(1).token_with_header(&header, &json!({}));
    let with_claims = |claims| TestKey(1).token(&claims);
    for (token, cause) in [
        ("secret".to_owned(), "not a signed JWT"),
        (with_header(json!({"alg": "none"})), "\"none\""),
        (with_header(json!({"alg": "HS256"})), "signing key"),
        (
            with_header(json!({"alg": "ES512"})),
            "\"ES512\" is not supported",
        ),
        (with_header(json!({"crit": ["x"]})), "extension"),
        (
            with_header(json!({"typ": "application/Logout+JWT"})),
            "logout+jwt",
        ),
        (with_claims(json!({"events": {LOGOUT_EVENT: {}}})), "logout"),
        (
            with_claims(json!({"iss": "https://login.example.com/"})),
            "com/\", but must be",
        ),
        (
            with_claims(json!({"aud": null, "client_id": "mqtt"})),
            "`aud` is missing",
        ),
        (with_claims(json!({"aud": ["web"]})), "another client"),
        (with_claims(json!({"sub": null})), "`sub`"),
        (with_claims(json!({"exp": null})), "no `exp`"),
        (with_claims(json!({"exp": 900})), "expired at"),
        (with_claims(json!({"nbf": 1100})), "not valid before"),
        (with_claims(json!({"nbf": "soon"})), "`nbf`"),
        (TestKey(2).token(&json!({})), "`kid` \"2\""),
        (
            TestKey(2).token_with_header(&json!({"kid": "1"}), &json!({})),
            "signature is wrong",
        ),
    ] {
        let error = verify(&token, TestKey(1).jwk()).unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}
