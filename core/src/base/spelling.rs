//! "Did you mean": the nearest known word for a mistyped one.

/// Maximum edit distance that counts as a typo.
const EDITS_MAX: usize = 3;
/// Minimum length of a prefix match.
const PREFIX_LEN_MIN: usize = 4;

/// The known word nearest to `input`, if it is near enough to be what was meant.
pub fn nearest<'a>(input: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let is_prefix = |a: &str, b: &str| a.len() >= PREFIX_LEN_MIN && b.starts_with(a);
    candidates
        .map(|candidate| (edit_distance(input, candidate), candidate))
        .filter(|(edits, candidate)| {
            *edits <= EDITS_MAX.min(candidate.len() / 2)
                || is_prefix(input, candidate)
                || is_prefix(candidate, input)
        })
        .min()
        .map(|(_, candidate)| candidate)
}

/// Levenshtein distance, in one row.
pub fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();

    for (i, source_char) in a.chars().enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        for (cell, target_char) in row.iter_mut().skip(1).zip(&b) {
            let substituted = diagonal + usize::from(source_char != *target_char);
            diagonal = *cell;
            left = substituted.min(diagonal + 1).min(left + 1);
            *cell = left;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }

    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_near_matches_are_suggested() {
        let candidates = ["data_dir", "id", "drain"];
        assert_eq!(nearest("datadir", candidates.into_iter()), Some("data_dir"));
        assert_eq!(nearest("drian", candidates.into_iter()), Some("drain"));
        assert_eq!(nearest("wibble", candidates.into_iter()), None);
        assert_eq!(nearest("data", candidates.into_iter()), Some("data_dir"));
        assert_eq!(edit_distance("kitten", "sitting"), 3);
    }
}
