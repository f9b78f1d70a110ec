//! The data model of the catalog: kinds, resources, their in-memory store and the spec reader.
//!
//! Features read their resources through this module. The `catalog` module lies above the
//! features: it validates changes with their spec readers, and exports these types.

pub(crate) mod built_in;
pub mod document;
mod field;
mod kind;
mod rejected;
mod schema;
mod secret;
pub(crate) mod setting;
mod spec;
mod store;

pub use kind::Kind;
pub use rejected::ChangeError;
pub use secret::{REDACTED_SECRET, is_plaintext};
pub use setting::{EVENTS_SETTING, EventType, HOLD_SETTING};
pub use spec::InvalidField;
pub use store::{
    BYTES_MAX, CLOUD_AUTHOR, Catalog, RESOURCES_MAX, Resource, Resources, SPEC_BYTES_MAX,
};

pub(crate) use field::{Field, Keywords, Shape, keywords};
pub(crate) use schema::ObjectSchema;
pub(crate) use secret::{ENCRYPTED_PREFIX, check_hash};
pub(crate) use spec::{ResourceRef, Spec};
pub(crate) use store::{ConfigurationScope, Key, STATUS_FIELD, resource_bytes};
