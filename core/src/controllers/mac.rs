//! The hardware address that names a controller.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::DeviceId;

/// A MAC address, displayed as twelve lowercase hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mac([u8; 6]);

impl Mac {
    /// Parses any common notation: either case, bare or with colons, dashes, dots or spaces, and an
    /// optional `f2-` or `0x` prefix.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        let parse_after = |prefix| Self::parse_separated(text.strip_prefix(prefix)?);
        // Try the whole text first: `f2-00-5e-10-00-a1` is a complete address.
        Self::parse_separated(&text)
            .or_else(|| parse_after("f2-"))
            .or_else(|| parse_after("0x"))
    }

    /// Parses only the form `02:00:5e:10:00:a1`, in either case.
    pub fn with_colons(text: &str) -> Option<Self> {
        let has_colons = text.len() == 17 && text.split(':').all(|pair| pair.len() == 2);
        has_colons.then(|| Self::from_groups(text.split(':')))?
    }

    /// The controller's name in the registry.
    pub fn device(self) -> DeviceId {
        DeviceId::parse(&self.to_string()).expect("hex digits are a valid device ID")
    }

    fn parse_separated(text: &str) -> Option<Self> {
        Self::from_groups(text.split([':', '-', '.', ' ']))
    }

    fn from_groups<'a>(groups: impl Iterator<Item = &'a str> + Clone) -> Option<Self> {
        let group_count = groups.clone().count();
        let digits_per_group = [1, 2, 3, 6]
            .contains(&group_count)
            .then(|| 12 / group_count)?;

        let mut number = 0_u64;
        for group in groups {
            // Some programs leave out the zero before a single digit.
            let has_valid_width =
                group.len() == digits_per_group || (digits_per_group, group.len()) == (2, 1);
            if !has_valid_width || !group.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return None;
            }
            number = number << (4 * digits_per_group) | u64::from_str_radix(group, 16).ok()?;
        }

        let [_, _, bytes @ ..] = number.to_be_bytes();
        Some(Self(bytes))
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
