//! Configuration versions, and the labels that devices see.

use std::{fmt, str::FromStr};

use thiserror::Error;

/// The largest number in a version.
const PART_MAX: u32 = 999_999;
/// The factor of the major version in the numeric form.
const MAJOR_FACTOR: u64 = 1_000_000;

/// `v{major}.{minor}`. Versions compare as numbers: `v2.10` is after `v2.9`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    major: u32,
    minor: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a version must be like `v2.3`: two numbers up to {PART_MAX}, not both 0")]
pub struct ParseVersionError;

impl Version {
    /// Both numbers as one, for records and queries: `v2.3` is 2000003.
    pub fn number(self) -> u64 {
        u64::from(self.major) * MAJOR_FACTOR + u64::from(self.minor)
    }

    /// Returns the numeric form for comparison in queries.
    pub(crate) fn as_f64(self) -> f64 {
        f64::from(self.major) * 1e6 + f64::from(self.minor)
    }

    /// Converts from the numeric form. Returns `None` for 0.
    pub fn from_number(number: u64) -> Option<Self> {
        let major = u32::try_from(number / MAJOR_FACTOR).ok()?;
        let minor = u32::try_from(number % MAJOR_FACTOR).ok()?;
        (number > 0 && major <= PART_MAX).then_some(Self { major, minor })
    }
}

impl FromStr for Version {
    type Err = ParseVersionError;

    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        let numbers = text.strip_prefix('v').and_then(|text| text.split_once('.'));
        let (major, minor) = numbers.ok_or(ParseVersionError)?;
        let version = Self {
            major: part(major)?,
            minor: part(minor)?,
        };
        (version.number() > 0)
            .then_some(version)
            .ok_or(ParseVersionError)
    }
}

/// Accepts only canonical digits, so that each version has one spelling.
fn part(text: &str) -> Result<u32, ParseVersionError> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let has_no_leading_zero = text == "0" || !text.starts_with('0');
    let number = text
        .parse()
        .ok()
        .filter(|_| is_digits && has_no_leading_zero);
    number
        .filter(|number| *number <= PART_MAX)
        .ok_or(ParseVersionError)
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}.{}", self.major, self.minor)
    }
}

/// The version string sent to a device, which reports it back once applied. It includes a content
/// hash if the version alone is ambiguous: `v2.3+5f1c2a01`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Label {
    pub version: Version,
    /// The content hash.
    pub hash: Option<u32>,
}

impl FromStr for Label {
    type Err = ParseVersionError;

    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        let Some((version, hash)) = text.split_once('+') else {
            let version = text.parse()?;
            return Ok(Self {
                version,
                hash: None,
            });
        };

        let is_hex_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        let digits = Some(hash).filter(|hash| hash.len() == 8 && hash.bytes().all(is_hex_digit));
        let hash = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        Ok(Self {
            version: version.parse()?,
            hash: Some(hash.ok_or(ParseVersionError)?),
        })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.hash {
            Some(hash) => write!(f, "{}+{hash:08x}", self.version),
            None => self.version.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> Version {
        text.parse().expect(text)
    }

    #[test]
    fn versions_compare_as_numbers() {
        let mut versions = ["v10.0", "v2.10", "v2.9", "v0.1"].map(version);
        versions.sort_unstable();
        assert_eq!(
            versions.map(|version| version.to_string()),
            ["v0.1", "v2.9", "v2.10", "v10.0"]
        );
        assert!(versions.is_sorted_by_key(|version| version.number()));
        assert_eq!(version("v2.3").number(), 2_000_003);
        for original in versions {
            assert_eq!(Version::from_number(original.number()), Some(original));
        }
        assert_eq!(Version::from_number(0), None);
        assert_eq!(Version::from_number(u64::MAX), None);
    }

    #[test]
    fn a_version_is_written_in_one_way() {
        for text in [
            "",
            "2.3",
            "v2",
            "v2.",
            "v.3",
            "v2.03",
            "v2.3.1",
            "v+2.3",
            "v0.0",
            "v2.1000000",
            "V2.3",
        ] {
            assert_eq!(text.parse::<Version>(), Err(ParseVersionError), "{text}");
        }
        for text in ["v2.3", "v2.3+005f1c2a"] {
            assert_eq!(text.parse::<Label>().expect(text).to_string(), text);
        }
        for text in ["v2.3+", "v2.3+5F1C2A01", "v2.3+5f1c2a0", "+5f1c2a01"] {
            assert_eq!(text.parse::<Label>(), Err(ParseVersionError), "{text}");
        }
    }
}
