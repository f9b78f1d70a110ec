//! Ordering of free-form firmware and model versions.

use std::cmp::Ordering;

/// Numbers compare as numbers, missing ones are 0, and letters come before numbers: `2.1-rc1` < `v2.1` = `2.1.0` < `2.10`.
pub(crate) fn compare(one: &str, other: &str) -> Ordering {
    let (mut one, mut other) = (parts(one), parts(other));
    loop {
        let order = match (one.next(), other.next()) {
            (None, None) => return Ordering::Equal,
            (one, other) => compare_parts(one.unwrap_or(b"0"), other.unwrap_or(b"0")),
        };
        if order.is_ne() {
            return order;
        }
    }
}

/// Whether two spellings name one build: `v2.1` is `2.1.0`, but `2.1+7` is not `2.1+8`.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    compare(one, other).is_eq() && one.split('+').skip(1).eq(other.split('+').skip(1))
}

/// Runs of digits and of letters, without a leading `v` and without what semantic versioning calls build metadata.
fn parts(version: &str) -> impl Iterator<Item = &[u8]> {
    let version = version.split('+').next().unwrap_or_default();
    let words = version
        .trim_start_matches(['v', 'V'])
        .split(['.', '-', '_', ' ']);
    words.flat_map(|word| {
        word.as_bytes()
            .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
    })
}

fn compare_parts(one: &[u8], other: &[u8]) -> Ordering {
    let number = |part: &[u8]| str::from_utf8(part).ok()?.parse::<u128>().ok();
    match (number(one), number(other)) {
        (None, None) => one
            .iter()
            .map(u8::to_ascii_lowercase)
            .cmp(other.iter().map(u8::to_ascii_lowercase)),
        (one, other) => one.cmp(&other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_part_by_part() {
        let rising = [
            "1.9.9",
            "2.1.0-beta",
            "2.1.0-RC2",
            "2.1.0-rc10",
            "v2.1",
            "2.1.1",
            "2.9",
            "2.10",
            "10",
        ];
        assert!(rising.is_sorted_by(|one, other| compare(one, other).is_lt()));
        assert!(compare("V2.1", "2.01.0+build7").is_eq());
        assert!(compare("retinaface_v1.2", "retinaface_v1.10").is_lt());
    }
}
