//! Signatures of download URLs.
//!
//! The signature of a job's URL starts with a tag of its device, and has a shorter HMAC. The URL is therefore as long as
//! in release 0.3, which matters for devices with fixed buffers.

use ring::hmac;
use umbel_core::{artifacts::Artifact, ids::DeviceId};

const SIGNATURE_BYTES: usize = 32;

/// A keyed hash of a device ID.
pub type DeviceTag = u64;

/// The content of a URL with a valid signature.
pub struct VerifiedUrl {
    pub artifact: Artifact,
    /// The device whose quota the download uses.
    pub device: Option<DeviceTag>,
}

/// Signs and verifies the URLs of one file and expiry.
pub(super) struct UrlSigner {
    pub(super) artifact: Artifact,
    pub(super) key: hmac::Key,
    pub(super) string_to_sign: String,
}

impl UrlSigner {
    pub(super) fn tag(&self, device: &DeviceId) -> Option<DeviceTag> {
        let text = format!("artifact device {device}");
        leading_tag(hmac::sign(&self.key, text.as_bytes()).as_ref())
    }

    pub(super) fn sign(&self, device: Option<DeviceTag>) -> Vec<u8> {
        let Some(tag) = device else {
            return hmac::sign(&self.key, self.string_to_sign.as_bytes())
                .as_ref()
                .to_vec();
        };
        let text = format!("{} {tag}", self.string_to_sign);
        let mut signature = tag.to_be_bytes().to_vec();
        signature.extend_from_slice(hmac::sign(&self.key, text.as_bytes()).as_ref());
        signature.truncate(SIGNATURE_BYTES);
        signature
    }

    pub(super) fn verify(self, signature: &[u8]) -> Option<VerifiedUrl> {
        // ring compares only whole HMACs in constant time, so both sides are hashed again.
        let hashed = hmac::sign(&self.key, signature);
        let device = [leading_tag(signature), None]
            .into_iter()
            .find(|device| hmac::verify(&self.key, &self.sign(*device), hashed.as_ref()).is_ok())?;
        Some(VerifiedUrl {
            artifact: self.artifact,
            device,
        })
    }
}

fn leading_tag(bytes: &[u8]) -> Option<DeviceTag> {
    bytes.first_chunk().copied().map(DeviceTag::from_be_bytes)
}
