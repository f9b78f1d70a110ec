//! Claim codes and invitations, which people read from a label or a display and type.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::ids::DeviceId;

/// Crockford's Base32, which has no letter that looks like a digit.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const GROUP_CHARS: usize = 4;
const CHARS_MAX: usize = 64;

/// Returns a code of 80 bits, such as `7K3M-Q0ZD-48XW-BN2R`.
pub fn new_code(random: [u8; 16]) -> String {
    let symbol = |byte: &u8| {
        ALPHABET
            .get(usize::from(byte % 32))
            .copied()
            .map(char::from)
    };
    let groups = random.chunks(GROUP_CHARS);
    let groups = groups.map(|group| group.iter().filter_map(symbol).collect::<String>());
    groups.collect::<Vec<_>>().join("-")
}

/// Where a code that Umbel has not generated comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeOrigin {
    Label,
    /// The code can be short, because it allows only a few attempts.
    Device,
}

/// The stored form of a code. It is valid for one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodeHash([u8; 16]);

impl CodeHash {
    /// Ignores case, spaces and dashes, and reads `O` as `0`, and `I` and `L` as `1`.
    pub fn new(device: &DeviceId, code: &str) -> Self {
        let digest = Sha256::digest(format!("{device}/{}", normalize(code)));
        Self(digest.first_chunk().copied().unwrap_or_default())
    }

    /// Rejects a code that is easy to guess or hard to type.
    pub fn checked(device: &DeviceId, code: &str, origin: CodeOrigin) -> Result<Self, String> {
        let chars_min = match origin {
            CodeOrigin::Label => 12,
            CodeOrigin::Device => 6,
        };
        let normal = normalize(code);
        if !(chars_min..=CHARS_MAX).contains(&normal.len())
            || !normal.bytes().all(|byte| byte.is_ascii_alphanumeric())
        {
            return Err(format!(
                "a claim code must have {chars_min} to {CHARS_MAX} letters and digits, apart from dashes and spaces"
            ));
        }
        if normalize(device.as_str()).contains(&normal) {
            return Err("a claim code must not be part of the device ID".to_owned());
        }
        Ok(Self::new(device, code))
    }
}

fn normalize(code: &str) -> String {
    let symbols = code.chars().filter(|c| *c != '-' && !c.is_whitespace());
    let symbols = symbols.map(|c| match c.to_ascii_uppercase() {
        'O' => '0',
        'I' | 'L' => '1',
        symbol => symbol,
    });
    symbols.collect()
}
