//! Pagination. Most operations use `maxResults` and `nextToken`. Those for certificates and
//! policies use `pageSize` and `marker`, and can request an order.

use std::{ops::RangeInclusive, str::FromStr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use umbel_core::time::Timestamp;

use super::{error::AwsError, input::Parameters, wire::one_of};

/// Page sizes that AWS allows.
const PAGE: RangeInclusive<u64> = 1..=250;
/// The default is the maximum, because many scripts read only the first page.
const PAGE_DEFAULT: u64 = 250;

/// Parses the page size.
pub(super) fn limit(parameters: &Parameters, parameter_name: &str) -> Result<usize, AwsError> {
    let limit = parameters.number(parameter_name, PAGE_DEFAULT, PAGE)?;
    Ok(usize::try_from(limit).unwrap_or(usize::MAX))
}

/// The key in `nextToken`, after which a page begins.
pub(super) fn after<K: FromStr>(parameters: &Parameters) -> Result<Option<K>, AwsError> {
    let after = parameters.next_token()?.map(|after| after.parse());
    after
        .transpose()
        .map_err(|_error| AwsError::invalid("Invalid nextToken"))
}

/// Returns one page, and the token of the next page if there are more results.
pub(super) fn page<T>(
    mut items: Vec<T>,
    limit: usize,
    token_of: impl Fn(&T) -> String,
) -> (Vec<T>, Option<String>) {
    let has_more = items.len() > limit;
    items.truncate(limit);
    let next = items.last().filter(|_| has_more).map(token_of);
    (items, next)
}

/// Marker-based pagination parameters.
pub(super) struct MarkerPaging<K> {
    pub(super) limit: usize,
    /// Requested order by creation time. The default order is by key.
    pub(super) is_ascending: Option<bool>,
    /// Creation time and key of the previous page's last item.
    pub(super) after: Option<(Timestamp, K)>,
}

impl<K: FromStr + ToString + Ord> MarkerPaging<K> {
    pub(super) fn read(parameters: &Parameters) -> Result<Self, AwsError> {
        const ORDER: &str = "isAscendingOrder";
        let is_ascending = parameters.get(ORDER).map(|_| parameters.flag(ORDER));
        Self::from_parameters(
            parameters,
            ["marker", "pageSize"],
            is_ascending.transpose()?,
        )
    }

    /// Parses the parameters of job and command lists, which use `nextToken` and always sort by
    /// creation time.
    pub(super) fn by_age(
        parameters: &Parameters,
        sort_order: Option<&str>,
    ) -> Result<Self, AwsError> {
        let order = one_of("sortOrder", sort_order, &["ASCENDING", "DESCENDING"])?;
        Self::from_parameters(
            parameters,
            ["nextToken", "maxResults"],
            Some(order == Some("ASCENDING")),
        )
    }

    fn from_parameters(
        parameters: &Parameters,
        [token_key, size_key]: [&str; 2],
        is_ascending: Option<bool>,
    ) -> Result<Self, AwsError> {
        let parse_marker = |marker: &str| {
            let text =
                String::from_utf8(crate::cursor::decrypt(STANDARD.decode(marker).ok()?)?).ok()?;
            let (created_millis, key) = text.split_once(' ')?;
            Some((
                Timestamp::from_millis(created_millis.parse().ok()?),
                key.parse().ok()?,
            ))
        };

        let marker = parameters
            .get(token_key)
            .filter(|marker| !marker.is_empty());
        let after = marker.map(|marker| {
            parse_marker(marker).ok_or_else(|| AwsError::invalid(format!("Invalid {token_key}")))
        });
        Ok(Self {
            limit: limit(parameters, size_key)?,
            is_ascending,
            after: after.transpose()?,
        })
    }

    /// Returns the requested page of an in-memory list, and the `nextMarker`.
    pub(super) fn page<T>(
        &self,
        items: Vec<T>,
        key: impl Fn(&T) -> K,
        created_at: impl Fn(&T) -> Timestamp,
    ) -> (Vec<T>, Option<String>) {
        let sort_key = |item: &T| {
            (
                self.is_ascending.map_or_default(|_| created_at(item)),
                key(item),
            )
        };
        let compare = |item: &(Timestamp, K), other: &(Timestamp, K)| match self.is_ascending {
            Some(false) => other.cmp(item),
            Some(true) | None => item.cmp(other),
        };

        let mut items: Vec<_> = items
            .into_iter()
            .map(|item| (sort_key(&item), item))
            .collect();
        if let Some(after) = &self.after {
            items.retain(|(sort_key, _)| compare(after, sort_key).is_lt());
        }
        items.sort_by(|(item, _), (other, _)| compare(item, other));

        let (page_items, next) = page(items, self.limit, |((timestamp, key), _)| {
            marker(*timestamp, key)
        });
        (page_items.into_iter().map(|(_, item)| item).collect(), next)
    }
}

/// Encodes the next page's marker. AWS tools accept only the standard base64 alphabet.
pub(super) fn marker(created_at: Timestamp, key: &impl ToString) -> String {
    let position = format!("{} {}", created_at.millis(), key.to_string());
    STANDARD.encode(crate::cursor::encrypt(position.into_bytes()))
}
