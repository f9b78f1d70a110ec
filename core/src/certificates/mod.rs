//! Certificates of devices as things with a life, and who is refused although the certificate is valid.
//!
//! A [`Certificate`] is what is known of one: a row in the shard of its [`CertificateId`]. [`Status`] says whether it lets its
//! device in, and [`keep()`] what may become of it. A certificate of a trusted authority that names its device needs no row, so good
//! ones are asked for only where it matters, and bad ones are known everywhere: [`Revocations`] is a copy of all that are refused,
//! changed by [`Order`]s.

mod by_age;
mod expiry;
mod filter;
mod id;
mod key_kind;
mod pending;
mod record;
mod renewal;
mod revocations;
mod status;
#[cfg(test)]
mod tests;

pub use by_age::ByAge;
pub use expiry::{KEPT_AFTER_END, Within, expiring};
pub use filter::{Filter, Month};
pub use id::{CertificateId, CertificateIdError};
pub use key_kind::{KeyKind, KeyKindError};
pub use pending::{BY_CLAIM, BY_FIRST_CONNECT, registered};
pub use record::{
    Certificate, Conflict, Expect, Kept, PEM_BYTES_MAX, POLICIES_MAX, UNKNOWN_END, hour, keep,
};
pub use renewal::renewal_due;
pub use revocations::{ORDERS_MAX, Order, Refusal, Revocations, Shown};
pub use status::{Status, StatusError};
