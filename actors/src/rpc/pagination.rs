//! Merges the pages of several shards or owners.

use std::cmp::Ordering;

/// Sorts the concatenated `items` of several pages, trims them to one page, and returns its cursor.
///
/// `cursors` are those of the sources that have more. The page ends at the earliest one, because items of that source could
/// be missing beyond it. The sort is stable.
pub(crate) fn trim_page<T, K>(
    items: &mut Vec<T>,
    cursors: impl IntoIterator<Item = K>,
    limit: usize,
    key: impl Fn(&T) -> K,
    compare: impl Fn(&K, &K) -> Ordering,
) -> Option<K> {
    let mut cursor = cursors.into_iter().min_by(&compare);
    let mut keyed: Vec<_> = items.drain(..).map(|item| (key(&item), item)).collect();
    if let Some(end) = &cursor {
        keyed.retain(|(key, _)| compare(key, end).is_le());
    }

    keyed.sort_by(|(a, _), (b, _)| compare(a, b));
    if keyed.len() > limit {
        keyed.truncate(limit);
        cursor = keyed.last().map(|(_, last)| key(last));
    }
    items.extend(keyed.into_iter().map(|(_, item)| item));
    cursor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_at_the_limit_or_the_earliest_cursor() {
        let page = |cursors: &[u8], limit| {
            let mut items = vec![1, 7, 2, 4];
            let cursor = trim_page(&mut items, cursors.iter().copied(), limit, |n| *n, Ord::cmp);
            (items, cursor)
        };
        assert_eq!(page(&[], 4), (vec![1, 2, 4, 7], None));
        assert_eq!(page(&[7, 5], 4), (vec![1, 2, 4], Some(5)));
        assert_eq!(page(&[7, 5], 2), (vec![1, 2], Some(2)));
    }
}
