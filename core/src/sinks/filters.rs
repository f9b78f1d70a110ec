//! Compares the topic filters of a bridge.

use super::Mapping;
use crate::topic::Filter;

/// Returns the subscriptions of each inbound connection. No two filters of a connection overlap.
///
/// A broker may send one copy of a message for each subscription, or one for all of them. On one
/// connection, a second copy therefore looks like a message that was published twice.
pub fn subscription_groups(mappings: &[Mapping]) -> Vec<Vec<Filter>> {
    let mut filters: Vec<_> = mappings.iter().map(|mapping| &mapping.filter).collect();
    filters.sort_by_key(|&filter| filter.as_str());
    filters.dedup();

    let mut groups: Vec<Vec<Filter>> = Vec::new();
    for &filter in &filters {
        let text = filter.as_str();
        if filters
            .iter()
            .any(|other| other.as_str() != text && covers(other.as_str(), text))
        {
            continue;
        }

        let disjoint_group = groups
            .iter_mut()
            .find(|group| !group.iter().any(|other| overlap(other.as_str(), text)));
        match disjoint_group {
            Some(group) => group.push(filter.clone()),
            None => groups.push(vec![filter.clone()]),
        }
    }
    groups
}

/// Whether `outer_filter` matches every topic that `inner_filter` matches.
pub fn covers(outer_filter: &str, inner_filter: &str) -> bool {
    // A wildcard matches no leading `$`.
    if outer_filter.starts_with('$') != inner_filter.starts_with('$') {
        return false;
    }

    let mut inner_filter = inner_filter.split('/');
    for level in outer_filter.split('/') {
        match (level, inner_filter.next()) {
            ("#", _) => return true,
            ("+", Some(other)) if other != "#" => {},
            (_, Some(other)) if level == other => {},
            _ => return false,
        }
    }
    inner_filter.next().is_none()
}

/// Whether a topic can match both filters. In `mapped_filter`, a prefix can precede a wildcard, as in `site-#`.
pub fn overlap(mapped_filter: &str, filter: &str) -> bool {
    if mapped_filter.starts_with('$') != filter.starts_with('$') {
        return false;
    }

    let mut filter_levels = filter.split('/');
    for level in mapped_filter.split('/') {
        let Some(filter_level) = filter_levels.next() else {
            return level == "#";
        };
        let prefix = level.strip_suffix(['+', '#']);
        let is_match = ["+", "#", level].contains(&filter_level)
            || prefix.is_some_and(|prefix| filter_level.starts_with(prefix));
        if !is_match || filter_level == "#" || level.ends_with('#') {
            return is_match;
        }
    }

    filter_levels
        .next()
        .is_none_or(|filter_level| filter_level == "#")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::Limits;

    #[test]
    fn a_filter_covers_another_if_it_matches_all_of_its_topics() {
        for (wide, narrow) in [("a/#", "a/+/b"), ("a/#", "a"), ("+/+", "a/+"), ("#", "a/#")] {
            assert!(
                covers(wide, narrow) && !covers(narrow, wide),
                "{wide} {narrow}"
            );
            assert!(
                overlap(wide, narrow) && overlap(narrow, wide),
                "{wide} {narrow}"
            );
        }
        for (left, right) in [("a/+", "+/b"), ("#", "$SYS/#"), ("a/+", "a/b/c")] {
            assert!(
                !covers(left, right) && !covers(right, left),
                "{left} {right}"
            );
            assert_eq!(overlap(left, right), right == "+/b");
        }
        assert!(overlap("site-#", "site-1/a") && !overlap("site-#", "hub/a"));
    }

    #[test]
    fn only_filters_that_overlap_partly_need_another_connection() {
        let filter = |text: &str| Filter::parse(text, &Limits::default()).unwrap();
        let mappings = ["a/+", "+/b", "a/x", "c/d", "a/+"].map(|text| Mapping {
            filter: filter(text),
            strip: String::new(),
            prefix: String::new(),
        });
        assert_eq!(
            subscription_groups(&mappings),
            [vec![filter("+/b"), filter("c/d")], vec![filter("a/+")]]
        );
    }
}
