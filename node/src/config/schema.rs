//! The configuration schema. Each key is documented once, at its definition, for both rustdoc and
//! `umbel config reference`.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use super::units::{Bind, Size, Span, StringOrList};

/// One key of a section.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    pub(super) name: &'static str,
    /// The lines of the doc comment.
    pub(super) doc: &'static [&'static str],
    pub(super) type_name: fn() -> String,
    pub(super) choices: &'static [Choice],
    /// The default if a list entry omits the key, or `None` if the key is required.
    pub(super) entry_default: Option<&'static str>,
}

/// One allowed value of an enum key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice {
    pub(super) variant: &'static str,
    pub(super) doc: &'static [&'static str],
}

impl Choice {
    /// Returns the kebab-case spelling: `SharedCertificate` becomes `shared-certificate`.
    pub(super) fn kebab_case_name(&self) -> String {
        let mut name = String::new();
        for c in self.variant.chars() {
            if c.is_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.extend(c.to_lowercase());
        }
        name
    }
}

/// A section, or the entries of a list of them.
pub(super) trait Section {
    const IS_LIST: bool = false;
    const DOC: &'static [&'static str];
    const KEYS: &'static [Key];
}

impl<T: Section> Section for Vec<T> {
    const IS_LIST: bool = true;
    const DOC: &'static [&'static str] = T::DOC;
    const KEYS: &'static [Key] = T::KEYS;
}

/// The schema of a named section.
#[derive(Clone, Copy, Debug)]
pub(super) struct SectionSchema {
    pub(super) name: &'static str,
    pub(super) is_list: bool,
    pub(super) doc: &'static [&'static str],
    pub(super) keys: &'static [Key],
}

impl SectionSchema {
    pub(super) const fn of<T: Section>(name: &'static str) -> Self {
        Self {
            name,
            is_list: T::IS_LIST,
            doc: T::DOC,
            keys: T::KEYS,
        }
    }
}

/// Describes a key's type for the reference.
pub(super) trait Kind {
    /// The default if a list entry omits the key.
    const ABSENT: &'static str = "";
    const CHOICES: &'static [Choice] = &[];
    fn kind() -> String;
}

macro_rules! kinds {
    ($($type:ty: $kind:literal,)*) => {
        $(impl Kind for $type {
            fn kind() -> String {
                $kind.to_owned()
            }
        })*
    };
}

kinds! {
    u16: "number",
    u32: "number",
    u64: "number",
    usize: "number",
    String: "text",
    PathBuf: "path",
    SocketAddr: "address:port",
    Bind: "address:port or off",
    Span: "time",
    Size: "size",
    BTreeMap<String, StringOrList>: "table",
    BTreeMap<String, String>: "table",
    BTreeMap<String, Span>: "table",
}

impl Kind for bool {
    const ABSENT: &'static str = "false";
    fn kind() -> String {
        "true or false".to_owned()
    }
}

impl<T: Kind> Kind for Option<T> {
    const CHOICES: &'static [Choice] = T::CHOICES;
    fn kind() -> String {
        T::kind()
    }
}

impl<T: Kind> Kind for Vec<T> {
    const ABSENT: &'static str = "[]";
    const CHOICES: &'static [Choice] = T::CHOICES;
    fn kind() -> String {
        format!("list of {}", T::kind())
    }
}

/// Defines a section, with a default for each field.
macro_rules! section {
    ($(#[doc = $doc:literal])* $name:ident {
        $($(#[doc = $field_doc:literal])* $field:ident: $type:ty = $default:expr,)*
    }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Debug, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub(super) struct $name { $($(#[doc = $field_doc])* pub(super) $field: $type,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }

        impl schema::Section for $name {
            const DOC: &'static [&'static str] = &[$($doc),*];
            const KEYS: &'static [schema::Key] = &[$(schema::Key {
                name: stringify!($field),
                doc: &[$($field_doc),*],
                type_name: <$type as schema::Kind>::kind,
                choices: <$type as schema::Kind>::CHOICES,
                entry_default: None,
            },)*];
        }
    };
}

/// Defines a list entry. Fields without `#[serde(default)]` are required.
macro_rules! entry {
    (
        $(#[doc = $doc:literal])*
        #[derive($($derive:tt)*)]
        #[serde($($serde:tt)*)]
        pub(super) struct $name:ident {
            $($(#[doc = $field_doc:literal])* $(#[serde(default $($field_serde:tt)*)])? pub(super) $field:ident: $type:ty,)*
        }
    ) => {
        $(#[doc = $doc])*
        #[derive($($derive)*)]
        #[serde($($serde)*)]
        pub(super) struct $name {
            $($(#[doc = $field_doc])* $(#[serde(default $($field_serde)*)])? pub(super) $field: $type,)*
        }

        impl schema::Section for $name {
            const DOC: &'static [&'static str] = &[$($doc),*];
            const KEYS: &'static [schema::Key] = &[$(schema::Key {
                name: stringify!($field),
                doc: &[$($field_doc),*],
                type_name: <$type as schema::Kind>::kind,
                choices: <$type as schema::Kind>::CHOICES,
                entry_default: {
                    let is_optional = !stringify!($(default $($field_serde)*)?).is_empty();
                    if is_optional { Some(<$type as schema::Kind>::ABSENT) } else { None }
                },
            },)*];
        }
    };
}

/// Defines an enum whose values are written in kebab case.
macro_rules! choices {
    (
        $(#[doc = $doc:literal])*
        #[derive($($derive:tt)*)]
        #[serde($($serde:tt)*)]
        $visibility:vis enum $name:ident {
            $($(#[doc = $variant_doc:literal])* $(#[default $($default:tt)?])? $variant:ident,)*
        }
    ) => {
        $(#[doc = $doc])*
        #[derive($($derive)*)]
        #[serde($($serde)*)]
        $visibility enum $name { $($(#[doc = $variant_doc])* $(#[default $($default)?])? $variant,)* }

        impl schema::Kind for $name {
            const CHOICES: &'static [schema::Choice] = &[$(schema::Choice {
                variant: stringify!($variant),
                doc: &[$($variant_doc),*],
            },)*];
            fn kind() -> String {
                "word".to_owned()
            }
        }
    };
}

pub(super) use {choices, entry, section};
