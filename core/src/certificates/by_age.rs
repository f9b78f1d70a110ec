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
    pub fn merge(
        &self,
        page: &mut Vec<Certificate>,
        candidates: impl IntoIterator<Item = Certificate>,
    ) {
        type Key = (Timestamp, CertificateId);
        let sort_key = |item: &Certificate| (item.made_at, item.id);
        let compare = |item: Key, other: Key| {
            if self.is_ascending {
                item.cmp(&other)
            } else {
                other.cmp(&item)
            }
        };
        let is_after_cursor = |item: &Certificate| {
            self.after
                .is_none_or(|after| compare(after, sort_key(item)).is_lt())
        };

        page.extend(candidates.into_iter().filter(is_after_cursor));
        page.sort_by(|item, other| compare(sort_key(item), sort_key(other)));
        page.truncate(self.limit.into());
    }
}
