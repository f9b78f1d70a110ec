//! Messages of automatic cluster formation, and their authentication with the bootstrap secret.
//!
//! A message is a marker byte, an HMAC-SHA256 tag and a payload. The secret is never sent.

use bytes::Bytes;
use ring::hmac;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use umbel_core::cluster::{Profile, Secret, SeedStatus};

use crate::wire;

/// First byte of a message. A join request with a token starts with its wire format instead.
const MARKER: u8 = 0xb0;
const TAG_BYTES: usize = 32;
/// Contexts of the tags, so that a request cannot be reflected as a response.
const REQUEST_CONTEXT: &[u8] = b"umbel bootstrap request";
const RESPONSE_CONTEXT: &[u8] = b"umbel bootstrap response";

/// Since release 0.3.0. The variant order is part of the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum BootstrapRequest {
    /// Asks for the [`SeedStatus`]. The random bytes prevent the replay of an earlier response.
    Probe([u8; 16]),
    /// Asks for a node ID and a certificate. Sent only to a server under the cluster CA.
    Join {
        name: String,
        /// The node's public key (DER).
        public: Vec<u8>,
        profile: Profile,
    },
}

/// Signs and verifies messages.
#[derive(Clone)]
pub(super) struct BootstrapKey(hmac::Key);

impl BootstrapKey {
    pub(super) fn new(secret: &Secret) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret.expose()))
    }

    pub(super) fn sign_request(&self, request: &BootstrapRequest) -> Bytes {
        self.sign(REQUEST_CONTEXT, &wire::encode(request))
    }

    pub(super) fn verify_request(&self, message: &[u8]) -> Result<BootstrapRequest, String> {
        self.verify(REQUEST_CONTEXT, message)
    }

    pub(super) fn sign_status(&self, nonce: &[u8; 16], status: &SeedStatus) -> Bytes {
        self.sign(&[RESPONSE_CONTEXT, nonce].concat(), &wire::encode(status))
    }

    pub(super) fn verify_status(
        &self,
        nonce: &[u8; 16],
        message: &[u8],
    ) -> Result<SeedStatus, String> {
        self.verify(&[RESPONSE_CONTEXT, nonce].concat(), message)
    }

    fn sign(&self, context: &[u8], payload: &[u8]) -> Bytes {
        let tag = hmac::sign(&self.0, &[context, payload].concat());
        [&[MARKER], tag.as_ref(), payload].concat().into()
    }

    fn verify<T: DeserializeOwned>(&self, context: &[u8], message: &[u8]) -> Result<T, String> {
        let (tag, payload) = message
            .strip_prefix(&[MARKER])
            .and_then(|rest| rest.split_at_checked(TAG_BYTES))
            .ok_or("this node is not a member of a cluster yet")?;
        hmac::verify(&self.0, &[context, payload].concat(), tag)
            .map_err(|_mismatch| "the nodes have different bootstrap secrets")?;
        wire::decode(payload).map_err(|error| error.to_string())
    }
}

/// Returns `false` for a join request with a token.
pub(super) fn is_bootstrap_message(message: &[u8]) -> bool {
    message.first() == Some(&MARKER)
}

#[cfg(test)]
mod tests {
    use umbel_core::cluster::Candidate;

    use super::*;
    use crate::wire::golden::assert_golden;

    fn key(secret: &str) -> BootstrapKey {
        BootstrapKey::new(&Secret::new(secret.into()))
    }

    #[test]
    fn a_response_is_valid_only_for_its_secret_and_its_probe() {
        let (ours, nonce, status) = (key("ours"), [1; 16], SeedStatus::Member([7; 32]));
        let response = ours.sign_status(&nonce, &status);
        assert_eq!(ours.verify_status(&nonce, &response), Ok(status));
        assert!(key("theirs").verify_status(&nonce, &response).is_err());
        assert!(ours.verify_status(&[2; 16], &response).is_err());
        assert!(ours.verify_request(&response).is_err());
        for length in 0..response.len() {
            assert!(ours.verify_status(&nonce, &response[..length]).is_err());
        }
    }

    #[test]
    fn the_wire_format_is_stable() {
        let probe = BootstrapRequest::Probe([1; 16]);
        assert_golden(&probe, &format!("00{}", "01".repeat(16)));
        let candidate = Candidate {
            instance: 5,
            name: "b".to_owned(),
            vote: Some("a".to_owned()),
        };
        assert_golden(&SeedStatus::Empty(candidate), "00050162010161");
        let member = SeedStatus::Member([2; 32]);
        assert_golden(&member, &format!("01{}", "02".repeat(32)));
        let signed = hex::encode(key("ours").sign_request(&probe));
        let tag = "bc49ade6616bfc042c2b6b6d9633a72176ecaa543854e01767e6c6ee4f4caa06";
        assert_eq!(signed, format!("b0{tag}0100{}", "01".repeat(16)));
    }
}
