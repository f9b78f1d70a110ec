//! Certificates in the order in which they went on record.

use serde::{Deserialize, Serialize};

use super::{Certificate, CertificateId};
use crate::time::Timestamp;

/// Which page of that order. Its form is part of what nodes say to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByAge {
    /// The oldest first, or else the newest.
    pub is_ascending: bool,
    /// The last one of the page before.
    pub after: Option<(Timestamp, CertificateId)>,
    /// At most so many.
    pub limit: u16,
}

impl ByAge {
    /// Takes into a page those of some more that belong there, and drops those that they push out.
    pub fn merge(&self, page: &mut Vec<Certificate>, more: impl IntoIterator<Item = Certificate>) {
        type Key = (Timestamp, CertificateId);
        let key = |one: &Certificate| (one.made_at, one.id);
        let order = |one: Key, other: Key| {
            if self.is_ascending {
                one.cmp(&other)
            } else {
                other.cmp(&one)
            }
        };
        let follows = |one: &Certificate| {
            self.after
                .is_none_or(|after| order(after, key(one)).is_lt())
        };
        page.extend(more.into_iter().filter(follows));
        page.sort_by(|one, other| order(key(one), key(other)));
        page.truncate(self.limit.into());
    }
}
