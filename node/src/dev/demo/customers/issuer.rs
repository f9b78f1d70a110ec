//! An identity provider for tests. It signs a token for any name, with a key that lasts one run.

use std::time::Duration;

use anyhow::{Result, anyhow};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use umbel_actors::ports::Clock as _;

use crate::clock::SystemClock;

pub(super) const ISSUER: &str = "umbel-demo";
pub(super) const AUDIENCE: &str = "customer-app";
const TOKEN_LIFETIME: Duration = Duration::from_hours(12);

pub(super) struct TestIssuer(Ed25519KeyPair);

impl TestIssuer {
    pub(super) fn generate() -> Result<Self> {
        let seed: [u8; 32] = rand::random();
        let key = Ed25519KeyPair::from_seed_unchecked(&seed);
        key.map(Self)
            .map_err(|error| anyhow!("cannot generate the test issuer's key: {error}"))
    }

    pub(super) fn key_set(&self) -> Value {
        let public_key = URL_SAFE_NO_PAD.encode(self.0.public_key());
        json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "use": "sig", "x": public_key }] })
    }

    pub(super) fn token(&self, user: &str) -> String {
        let expires_at = SystemClock::start().wall() + TOKEN_LIFETIME;
        let header = json!({ "typ": "JWT", "alg": "EdDSA" });
        let claims = json!({ "iss": ISSUER, "aud": AUDIENCE, "sub": user, "exp": expires_at.millis() / 1_000 });

        let parts = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signing_input = parts.join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.0.sign(signing_input.as_bytes()));
        format!("{signing_input}.{signature}")
    }
}
