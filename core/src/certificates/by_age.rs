//! Pagination of certificates by registration time.

use serde::{Deserialize, Serialize};

use super::{Certificate, CertificateId};
use crate::time::Timestamp;

/// A page request. Part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgePageRequest {
    pub is_ascending: bool,
    /// The last item of the previous page.
    pub after: Option<(Timestamp, CertificateId)>,
    pub limit: u16,
}

impl AgePageRequest {
    /// Merges more certificates into a page, keeping it sorted and within the limit.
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
