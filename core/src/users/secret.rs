//! What programs show to say who they are: a prefix that says what it is, 32 random characters, and a checksum.
//!
//! As with GitHub's tokens, the prefix lets scanners find one that was published by mistake, and the checksum tells a secret
//! from a typing error without looking anywhere.

use std::fmt;

/// Random characters of a secret: 190 bits.
pub const RANDOM: usize = 32;
/// Characters of the checksum: CRC-32 in base 62.
const CHECKSUM: usize = 6;
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// What a secret is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A program's token.
    Token,
    /// Somebody's session.
    Session,
    /// The machine's own key: whoever reads the data folder has it.
    Machine,
}

impl Purpose {
    /// How secrets for it begin.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Token => "umbel_pat_",
            Self::Session => "umbel_ses_",
            Self::Machine => "umbel_key_",
        }
    }
}

/// A whole secret. `random` are letters and digits that nobody can guess.
pub fn compose(purpose: Purpose, random: &[u8; RANDOM]) -> String {
    let random = random.iter().map(|byte| char::from(*byte));
    let mut text: String = purpose.prefix().chars().chain(random).collect();
    let sum = Checksum(crc32fast::hash(text.as_bytes())).to_string();
    text.push_str(&sum);
    text
}

/// What a text is a secret for, if it is whole. Whether anybody has it is another question.
pub fn read(text: &str) -> Option<Purpose> {
    let purposes = [Purpose::Token, Purpose::Session, Purpose::Machine];
    let mut purposes = purposes.into_iter();
    let purpose = purposes.find(|purpose| text.starts_with(purpose.prefix()))?;
    let is_long = text.len() == purpose.prefix().len() + RANDOM + CHECKSUM;
    let (said, sum) = text.split_at_checked(text.len().checked_sub(CHECKSUM)?)?;
    let is_whole = is_long && Checksum(crc32fast::hash(said.as_bytes())).to_string() == sum;
    is_whole.then_some(purpose)
}

struct Checksum(u32);

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for place in (0..6_u32).rev() {
            let digit = self.0 / 62_u32.pow(place) % 62;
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
    fn a_secret_says_what_it_is_and_a_typing_error_is_none() {
        let random = b"0123456789abcdefghijABCDEFGHIJzz";
        for purpose in [Purpose::Token, Purpose::Session, Purpose::Machine] {
            let secret = compose(purpose, random);
            assert_eq!(secret.len(), purpose.prefix().len() + 38);
            assert_eq!(read(&secret), Some(purpose));
            assert_eq!(read(&secret.replace('7', "8")), None);
            assert_eq!(read(&format!("{secret}0")), None);
            assert_eq!(read(secret.trim_end_matches(|_| true)), None);
        }
        // The format outlives releases: secrets are kept for years.
        let golden = "umbel_pat_0123456789abcdefghijABCDEFGHIJzz";
        let secret = compose(Purpose::Token, random);
        assert!(secret.starts_with(golden), "{secret}");
        assert_eq!(secret.trim_start_matches(golden), "3RfFXd");
        for odd in ["", "umbel_pat_", "umbel_pat_ä", "ghp_0123"] {
            assert_eq!(read(odd), None, "{odd}");
        }
    }
}
