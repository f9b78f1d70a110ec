//! Ordering of free-form firmware and model versions.

use std::cmp::Ordering;

/// Numbers compare as numbers, missing ones are 0, and letters come before numbers: `2.1-rc1` < `v2.1` = `2.1.0` < `2.10`.
pub(crate) fn compare(left: &str, right: &str) -> Ordering {
    let mut left = parts(left);
    let mut right = parts(right);
    loop {
        let order = match (left.next(), right.next()) {
            (None, None) => return Ordering::Equal,
            (left, right) => compare_parts(left.unwrap_or(b"0"), right.unwrap_or(b"0")),
        };
        if order.is_ne() {
            return order;
        }
    }
}

/// Whether installing `target` is a downgrade. Unlike [`compare`], this counts build numbers and suffixes such as `-hotfix1`.
pub(crate) fn is_downgrade(target: &str, running: &str) -> bool {
    let padded = |version| parts(version).chain(std::iter::repeat(b"0".as_slice()));
    let length = parts(target).count().max(parts(running).count());
    let difference = padded(target)
        .zip(padded(running))
        .take(length)
        .enumerate()
        .find(|(_, (target_part, running_part))| compare_parts(target_part, running_part).is_ne());

    let Some((index, (target_part, running_part))) = difference else {
        // Builds with different letters, such as commit hashes, have no order.
        let letters =
            |version: &str| build_metadata(version).replace(|c: char| !c.is_alphabetic(), "");
        return letters(target) == letters(running)
            && compare(build_metadata(target), build_metadata(running)).is_lt();
    };

    let is_patch = |suffix: &[u8], base: &[u8]| {
        index > 0 && is_patch_suffix(suffix) && compare_parts(base, b"0").is_eq()
    };
    is_patch(running_part, target_part)
        || (!is_patch(target_part, running_part)
            && compare_parts(target_part, running_part).is_lt())
}

/// Whether a version has a meaningful order, unlike a commit hash or `unknown`.
pub(crate) fn is_ordered(version: &str) -> bool {
    trim(version)
        .split(['.', '-', '_', ' ', '+'])
        .any(|segment| {
            segment
                .trim_start_matches(['v', 'V'])
                .parse::<u64>()
                .is_ok()
        })
}

fn is_patch_suffix(part: &[u8]) -> bool {
    part.iter().all(u8::is_ascii_alphabetic)
        && ![
            "alpha", "beta", "rc", "pre", "preview", "dev", "snapshot", "nightly", "test",
        ]
        .iter()
        .any(|label| part.eq_ignore_ascii_case(label.as_bytes()))
}

/// Returns the build metadata. Default: `0`.
fn build_metadata(version: &str) -> &str {
    trim(version)
        .split_once('+')
        .map_or("0", |(_, metadata)| metadata)
}

/// Whether two spellings name one build: `v2.1` is `2.1.0`, but `2.1+7` is not `2.1+8`.
pub(crate) fn is_same(left: &str, right: &str) -> bool {
    compare(left, right).is_eq() && build_metadata(left) == build_metadata(right)
}

/// Removes the line ending or padding of a version that was read from a file or a C buffer.
fn trim(version: &str) -> &str {
    version.trim_matches([' ', '\t', '\r', '\n', '\0'])
}

/// Runs of digits and of letters, without a leading `v` and without what semantic versioning calls build metadata.
fn parts(version: &str) -> impl Iterator<Item = &[u8]> {
    let version = trim(version).split('+').next().unwrap_or_default();
    let segments = version
        .trim_start_matches(['v', 'V'])
        .split(['.', '-', '_', ' ']);
    segments.flat_map(|segment| {
        segment
            .as_bytes()
            .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
    })
}

fn compare_parts(left: &[u8], right: &[u8]) -> Ordering {
    let number = |part: &[u8]| str::from_utf8(part).ok()?.parse::<u128>().ok();
    match (number(left), number(right)) {
        (None, None) => left
            .iter()
            .map(u8::to_ascii_lowercase)
            .cmp(right.iter().map(u8::to_ascii_lowercase)),
        (left, right) => left.cmp(&right),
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

    #[test]
    fn build_numbers_and_patch_suffixes_are_newer() {
        for (older, newer) in [
            ("2.1+7", "2.1+10"),
            ("2.1+build.7", "2.1+build.8"),
            ("2.1+b7", "2.1+b10"),
            ("2.1-nightly", "2.1"),
            ("2.1.0", "2.1-hotfix1"),
            ("2.1", "2.1a"),
            ("2.1a", "2.1.1"),
            ("2.1-rc1", "2.1"),
            ("unknown", "0.1"),
        ] {
            assert!(is_downgrade(older, newer), "{older} {newer}");
            assert!(!is_downgrade(newer, older), "{older} {newer}");
        }
    }

    #[test]
    fn padding_and_build_zero_do_not_change_a_version() {
        for same in ["2.1\r\n", "2.1\0", " v2.1.0", "2.1.0+0\n"] {
            assert!(is_same("2.1", same), "{same:?}");
        }
    }
}
