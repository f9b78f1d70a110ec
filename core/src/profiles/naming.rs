//! Converts between the names that devices use and registry IDs.
//!
//! Invariant: every [spelling](Naming::spellings) of a device maps back to it, so permissions on
//! all spellings cover no other device.

use std::borrow::Cow;

use crate::{ids::DeviceId, json::truncate_for_display};

/// The letter case of ids in the registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Case {
    #[default]
    Keep,
    Upper,
    Lower,
}

/// The naming scheme of a profile's devices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Naming {
    /// Prepended in the registry, but not in topics.
    pub(crate) prefix: String,
    pub(crate) case: Case,
    pub(crate) hex_digits: Option<usize>,
    /// An optional separator between pairs of digits.
    pub(crate) separator: Option<char>,
    /// IDs have `:XX` for each byte of the name outside `a-z A-Z 0-9 _ -`.
    pub(crate) escapes: bool,
}

impl Naming {
    /// Converts a name from a topic, payload or client ID to a device ID.
    pub(crate) fn device(&self, spelling: &str) -> Result<DeviceId, String> {
        let mut name = spelling.to_owned();
        name.retain(|c| Some(c) != self.separator);
        match self.case {
            Case::Keep => {},
            Case::Upper => name.make_ascii_uppercase(),
            Case::Lower => name.make_ascii_lowercase(),
        }
        if self.escapes {
            name = escape(&name);
        }

        let invalid = |requirement: &str| {
            format!(
                "`{}` is not a valid device ID, which must have {requirement}",
                truncate_for_display(spelling)
            )
        };
        if let Some(digits) = self.hex_digits
            && (name.len() != digits || !name.bytes().all(|byte| byte.is_ascii_hexdigit()))
        {
            return Err(invalid(&format!("{digits} hexadecimal digits here")));
        }
        let device = DeviceId::parse(&format!("{}{name}", self.prefix)).ok();
        let device = device.filter(|_| !name.is_empty());
        device.ok_or_else(|| invalid("1 to 128 characters of a-z A-Z 0-9 : _ -"))
    }

    /// Returns the name of a device in topics.
    pub(crate) fn name<'a>(&self, device: &'a DeviceId) -> &'a str {
        let id = device.as_str();
        id.strip_prefix(&self.prefix).unwrap_or(id)
    }

    /// Like [`Self::name`], with escapes decoded. Returns `None` if no name maps to the ID.
    pub(crate) fn unescaped<'a>(&self, device: &'a DeviceId) -> Option<Cow<'a, str>> {
        let escaped = self.name(device);
        if !self.escapes {
            return Some(escaped.into());
        }

        let mut parts = escaped.split(':');
        let mut bytes = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend_from_slice(rest.as_bytes());
        }
        let name = String::from_utf8(bytes).ok()?;
        (escape(&name) == escaped).then_some(Cow::Owned(name))
    }

    /// Returns whether [`Self::device`] can produce this ID.
    pub(crate) fn is_canonical(&self, device: &DeviceId) -> bool {
        let name = device.as_str().strip_prefix(&self.prefix);
        let name = name.filter(|name| self.hex_digits.is_none_or(|digits| name.len() == digits));
        name.is_some_and(|name| self.device(name).as_ref() == Ok(device))
    }

    /// Returns the device that owns the topics of this ID. It differs from an ID that is an alias.
    pub(crate) fn topic_owner(&self, device: &DeviceId) -> Result<DeviceId, String> {
        let name = self.unescaped(device);
        self.device(name.as_deref().unwrap_or_else(|| self.name(device)))
    }

    /// Like [`Self::topic_owner`], but accepts any notation of a hexadecimal address.
    pub(crate) fn intended_id(&self, device: &DeviceId) -> Result<DeviceId, String> {
        if self.hex_digits.is_some()
            && let Ok(id) = self.device(&self.name(device).replace([':', '-', '_'], ""))
        {
            return Ok(id);
        }
        self.topic_owner(device)
    }

    /// Returns the accepted spellings of a name. Their number is the same for every device.
    pub(crate) fn spellings(&self, name: &str) -> Vec<String> {
        let mut spellings = vec![name.to_owned()];
        match self.case {
            Case::Keep => {},
            Case::Upper => spellings.push(name.to_ascii_lowercase()),
            Case::Lower => spellings.push(name.to_ascii_uppercase()),
        }
        if let Some(separator) = self.separator {
            let with_separators: Vec<_> = spellings
                .iter()
                .map(|name| in_pairs(name, separator))
                .collect();
            spellings.extend(with_separators);
        }
        spellings
    }
}

fn escape(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"_-".contains(&byte) {
            escaped.push(byte.into());
        } else {
            let digits = [byte >> 4, byte & 0xf].map(|digit| char::from_digit(digit.into(), 16));
            escaped.push(':');
            escaped.extend(digits.iter().flatten().map(char::to_ascii_uppercase));
        }
    }
    escaped
}

fn in_pairs(name: &str, separator: char) -> String {
    let mut paired = String::new();
    for (index, digit) in name.chars().enumerate() {
        paired.extend((index > 0 && index % 2 == 0).then_some(separator));
        paired.push(digit);
    }
    paired
}
