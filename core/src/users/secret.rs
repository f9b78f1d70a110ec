//! The token format: a type prefix, 32 random characters and a checksum.
//!
//! As with GitHub's tokens, the prefix lets scanners find leaked tokens, and the checksum detects
//! typos without a lookup.

use std::fmt;

/// Random characters of a secret: 190 bits.
pub const RANDOM_LEN: usize = 32;
/// Characters of the checksum: CRC-32 in base 62.
const CHECKSUM_LEN: usize = 6;
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The type of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// An API token.
    Token,
    /// A login session.
    Session,
    /// The local admin token, available to anyone who can read the data directory.
    Machine,
}

impl Purpose {
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Token => "umbel_pat_",
            Self::Session => "umbel_ses_",
            Self::Machine => "umbel_key_",
        }
    }
}

/// Builds a secret. `random` must be unpredictable letters and digits.
pub fn compose(purpose: Purpose, random: &[u8; RANDOM_LEN]) -> String {
    let random = random.iter().map(|byte| char::from(*byte));
    let mut text: String = purpose.prefix().chars().chain(random).collect();
    let checksum = Checksum(crc32fast::hash(text.as_bytes())).to_string();
    text.push_str(&checksum);
    text
}

/// Returns the type of a well-formed secret. Does not check that it was issued.
pub fn parse_purpose(text: &str) -> Option<Purpose> {
    let purposes = [Purpose::Token, Purpose::Session, Purpose::Machine];
    let mut purposes = purposes.into_iter();
    let purpose = purposes.find(|purpose| text.starts_with(purpose.prefix()))?;
    let has_valid_length = text.len() == purpose.prefix().len() + RANDOM_LEN + CHECKSUM_LEN;
    let (body, checksum) = text.split_at_checked(text.len().checked_sub(CHECKSUM_LEN)?)?;
    let is_valid =
        has_valid_length && Checksum(crc32fast::hash(body.as_bytes())).to_string() == checksum;
    is_valid.then_some(purpose)
}

struct Checksum(u32);

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for exponent in (0..6_u32).rev() {
            let digit = self.0 / 62_u32.pow(exponent) % 62;
            let digit = DIGITS.get(digit as usize).copied().unwrap_or(b'0');
            write!(f, "{}", char::from(digit))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_has_a_type_prefix_and_typos_fail_the_checksum() {
        let random = b"0123456789abcdefghijABCDEFGHIJzz";
        for purpose in [Purpose::Token, Purpose::Session, Purpose::Machine] {
            let secret = compose(purpose, random);
            assert_eq!(secret.len(), purpose.prefix().len() + 38);
            assert_eq!(parse_purpose(&secret), Some(purpose));
            assert_eq!(parse_purpose(&secret.replace('7', "8")), None);
            assert_eq!(parse_purpose(&format!("{secret}0")), None);
            assert_eq!(parse_purpose(secret.trim_end_matches(|_| true)), None);
        }
        // The format outlives releases: secrets are kept for years.
        let golden = "umbel_pat_0123456789abcdefghijABCDEFGHIJzz";
        let secret = compose(Purpose::Token, random);
        assert!(secret.starts_with(golden), "{secret}");
        assert_eq!(secret.trim_start_matches(golden), "3RfFXd");
        for odd in ["", "umbel_pat_", "umbel_pat_ä", "ghp_0123"] {
            assert_eq!(parse_purpose(odd), None, "{odd}");
        }
    }
}
