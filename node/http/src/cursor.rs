//! Keyset pagination cursors: the last key of a page, opaque to clients.
//!
//! A cursor carries no permission, so it is not signed. Its key can name a device that the page left out, so callers with a
//! device scope get encrypted cursors.

use std::{sync::LazyLock, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SystemRandom, generate},
};
use tokio::time::timeout;
use umbel_core::access::Permissions;
use umbel_services::Services;

/// First byte of a plain cursor.
const PLAIN: u8 = 1;
/// First byte of an encrypted cursor.
const ENCRYPTED: u8 = 2;
/// First byte of a cursor that starts with the number of repairs.
const REPAIRED: u8 = 3;
/// An encrypted key is padded to a multiple of this, which hides its length.
const BLOCK_BYTES: usize = 64;
/// Marks the end of the key within its padding.
const END: u8 = 0x80;
/// Timeout for the cluster's key, whose creation needs a quorum.
const KEY_TIMEOUT: Duration = Duration::from_secs(1);

/// Used while the cluster has no key. Cursors are then valid on this node only.
static PROCESS_KEY: LazyLock<[u8; 32]> = LazyLock::new(|| {
    let random = generate(&SystemRandom::new());
    random.expect("the system provides random numbers").expose()
});

tokio::task_local! {
    /// Set while a request of a scoped caller is handled, so that no list can forget it.
    static KEY: [u8; 32];
    /// The number of repairs. A repair can undo what earlier pages showed, so it invalidates cursors.
    static REPAIRS: u32;
}

/// Runs a request handler, with encrypted cursors if the caller has a device scope.
pub(crate) async fn with_cursor_encryption<T>(
    services: &Services,
    permissions: &Permissions,
    handler: impl Future<Output = T>,
) -> T {
    let handler = REPAIRS.scope(services.cluster.repair_count(), handler);
    if !permissions.is_scoped() {
        return handler.await;
    }

    let cluster_key = timeout(KEY_TIMEOUT, services.issuer.cursor_key())
        .await
        .ok();
    let key = cluster_key.flatten().unwrap_or(*PROCESS_KEY);
    KEY.scope(key, handler).await
}

/// Encodes the last key of a page as a cursor.
pub(crate) fn encode(key: &str) -> String {
    URL_SAFE_NO_PAD.encode(encrypt([&[PLAIN], key.as_bytes()].concat()))
}

/// The key inside a cursor; `None` if it is malformed.
pub(crate) fn decode(cursor: &str) -> Option<String> {
    let bytes = decrypt(URL_SAFE_NO_PAD.decode(cursor).ok()?)?;
    let (format, key) = bytes.split_first()?;
    if *format != PLAIN || key.is_empty() {
        return None;
    }
    String::from_utf8(key.to_vec()).ok()
}

/// Empty until the first repair.
fn repair_prefix() -> Vec<u8> {
    match REPAIRS.try_with(|count| *count) {
        Ok(0) | Err(_) => Vec::new(),
        Ok(count) => [[REPAIRED].as_slice(), &count.to_be_bytes()].concat(),
    }
}

/// Adds the number of repairs to a cursor, and encrypts it if the current caller has a device scope.
pub(crate) fn encrypt(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes = [repair_prefix(), bytes].concat();
    let Some((cipher, nonce_key)) = derive_keys() else {
        return bytes;
    };

    bytes.push(END);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);

    // A nonce that is derived from the text repeats only for the same text.
    let digest = hmac::sign(&nonce_key, &bytes);
    let nonce = *digest
        .as_ref()
        .first_chunk::<NONCE_LEN>()
        .expect("a digest is longer");
    cipher
        .seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut bytes,
        )
        .expect("a cursor is far below the cipher's limit");
    [&[ENCRYPTED], nonce.as_slice(), &bytes].concat()
}

/// Reverses [`encrypt`]. `None` for a cursor from before the last repair.
pub(crate) fn decrypt(bytes: Vec<u8>) -> Option<Vec<u8>> {
    plaintext(bytes)?
        .strip_prefix(repair_prefix().as_slice())
        .map(<[u8]>::to_vec)
}

fn plaintext(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    let Some((&mut ENCRYPTED, rest)) = bytes.split_first_mut() else {
        return Some(bytes);
    };
    let (nonce, ciphertext) = rest.split_first_chunk_mut::<NONCE_LEN>()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let padded = derive_keys()?
        .0
        .open_in_place(nonce, Aad::empty(), ciphertext)
        .ok()?;
    let end = padded.iter().rposition(|byte| *byte == END)?;
    padded.get(..end).map(<[u8]>::to_vec)
}

/// The cipher and the key for nonces; `None` for a caller without a device scope.
fn derive_keys() -> Option<(LessSafeKey, hmac::Key)> {
    let key = KEY
        .try_with(|key| hmac::Key::new(hmac::HMAC_SHA256, key))
        .ok()?;
    let cipher = UnboundKey::new(&CHACHA20_POLY1305, hmac::sign(&key, b"cipher").as_ref()).ok()?;
    let nonce_key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, b"nonces").as_ref());
    Some((LessSafeKey::new(cipher), nonce_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips() {
        for key in ["a", "Camera_7:front", "ümlaut/+"] {
            assert_eq!(decode(&encode(key)).as_deref(), Some(key));
        }
    }

    #[test]
    fn an_encrypted_cursor_hides_its_key_and_needs_the_same_secret() {
        let cursor = KEY.sync_scope([7; 32], || encode("plant-door"));
        let bytes = URL_SAFE_NO_PAD.decode(&cursor).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("plant"));
        let decoded = |secret| KEY.sync_scope(secret, || decode(&cursor));
        assert_eq!(decoded([7; 32]).as_deref(), Some("plant-door"));
        assert_eq!(decoded([8; 32]), None);
    }

    #[test]
    fn a_repair_invalidates_earlier_cursors() {
        for count in [0, 1] {
            let cursor = REPAIRS.sync_scope(count, || encode("lamp"));
            assert!(REPAIRS.sync_scope(count, || decode(&cursor)).is_some());
            assert!(REPAIRS.sync_scope(count + 1, || decode(&cursor)).is_none());
        }
    }

    #[test]
    fn malformed_cursor_is_rejected() {
        for cursor in ["", "AQ", "zzz", "&&&", &URL_SAFE_NO_PAD.encode([2, 65])] {
            assert_eq!(decode(cursor), None, "{cursor}");
        }
    }
}
