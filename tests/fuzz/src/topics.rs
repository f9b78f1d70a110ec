//! Fuzzes topic matching. The input has one filter per line, and the topic on the last line.

use umbel_core::topic::{Filter, Limits, Match, RetainedIndex, ScanLimit, Trie, aws, check_name};

/// Invariants: the trie and the retained index agree with matching each filter directly, the trie
/// is empty once all filters are removed, and the reserved topic parser never panics.
pub fn run(data: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(data) else {
        return false;
    };
    let (filters, topic) = text.rsplit_once('\n').unwrap_or(("", text));
    let limits = Limits::default();
    let filters: Vec<_> = filters
        .split('\n')
        .filter_map(|text| Filter::parse(text, &limits).ok())
        .collect();
    if check_name(topic, &limits).is_err() {
        return false;
    }
    let _reserved = aws::parse(topic);

    let mut trie = Trie::new();
    for (key, filter) in filters.iter().enumerate() {
        assert_eq!(trie.insert(filter, key, ()), None);
    }
    let mut found = Vec::new();
    trie.for_each_match(topic, |hit| match hit {
        Match::Direct(key, ()) => found.push(*key),
        Match::Shared(group) => found.extend(group.iter().map(|(key, ())| *key)),
    });
    found.sort_unstable();
    let expected: Vec<_> = (0..filters.len())
        .filter(|key| filters[*key].matches(topic))
        .collect();
    assert_eq!(found, expected, "{topic}");

    let mut index = RetainedIndex::new();
    index.insert(topic, ());
    for (key, filter) in filters.iter().enumerate() {
        let mut hits = 0;
        let limit = ScanLimit {
            max_matches: 2,
            max_steps: 2,
        };
        assert_eq!(index.scan(filter, None, limit, |_, ()| hits += 1), None);
        assert_eq!(hits == 1, filter.matches(topic), "{filter} {topic}");
        assert_eq!(trie.remove(filter, &key), Some(()));
    }
    assert!(trie.is_empty() && trie.filters() == 0);
    !expected.is_empty()
}
