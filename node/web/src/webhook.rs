//! Request signatures according to Standard Webhooks 1.0, so that receivers can use its libraries.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use ring::hmac;

/// Prefix of a Base64-encoded secret.
const PREFIX: &str = "whsec_";

/// HMAC key for signing requests.
pub struct SigningKey(hmac::Key);

/// The secret is empty, or has the `whsec_` prefix without valid Base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyError;

impl std::fmt::Display for KeyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "must continue in Base64 after `{PREFIX}`")
    }
}

impl std::error::Error for KeyError {}

impl SigningKey {
    /// Parses `whsec_` followed by the key in Base64. Any other text is used as the raw key.
    pub fn parse(secret: &str) -> Result<Self, KeyError> {
        let bytes = match secret.strip_prefix(PREFIX) {
            Some(encoded) => BASE64.decode(encoded.trim()).ok(),
            None => Some(secret.as_bytes().to_vec()),
        };
        let bytes = bytes.filter(|bytes| !bytes.is_empty()).ok_or(KeyError)?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &bytes)))
    }

    /// Returns the three signature headers. `id` is stable across retries, and `unix_seconds` is
    /// the time of this attempt.
    pub fn headers(&self, id: &str, unix_seconds: u64, body: &[u8]) -> [(&'static str, String); 3] {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(format!("{id}.{unix_seconds}.").as_bytes());
        context.update(body);
        let signature = format!("v1,{}", BASE64.encode(context.sign()));
        [
            ("webhook-id", id.to_owned()),
            ("webhook-timestamp", unix_seconds.to_string()),
            ("webhook-signature", signature),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected signature is Python's `hmac` of `id.time.body`.
    #[test]
    fn a_request_is_signed_over_its_id_its_time_and_its_body() {
        for secret in ["whsec_YSBrZXkgZm9yIHRlc3Rz", "a key for tests"] {
            let key = SigningKey::parse(secret).unwrap();
            let [_, _, (name, signature)] = key.headers("msg_1", 1_800_000_000, b"{}");
            assert_eq!(name, "webhook-signature");
            assert_eq!(signature, "v1,xFf6iRDCQ86HYHYsjTkmVsW3HtxNaxXYmQeqMLY1USc=");
        }
        for secret in ["", "whsec_", "whsec_?"] {
            assert!(SigningKey::parse(secret).is_err(), "{secret}");
        }
    }
}
