//! A follower's copy of all shadows, built from one export and the change feed.

use std::collections::{BTreeMap, BTreeSet};

/// One version of a shadow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShadowCopy {
    pub version: u64,
    /// `None` if the shadow is deleted.
    pub content: Option<String>,
}

/// Shadows by device and name.
pub type Shadows = BTreeMap<String, ShadowCopy>;

#[derive(Debug, Default)]
pub struct Mirror {
    shadows: Shadows,
    /// Shadows that the feed has changed. Their first change may be older than the export.
    changed_by_feed: BTreeSet<String>,
    pub change_count: u64,
    pub violations: Vec<String>,
}

impl Mirror {
    pub fn load(&mut self, export: Shadows) {
        self.shadows = export;
        self.changed_by_feed.clear();
    }

    /// Checks that the feed neither skips nor repeats a version.
    pub fn apply(&mut self, key: &str, next: ShadowCopy) {
        self.change_count += 1;
        let version = next.version;
        let is_first = self.changed_by_feed.insert(key.to_owned());
        let previous = self.shadows.insert(key.to_owned(), next);

        // The version of a deleted shadow can expire.
        if let Some(previous) = previous.filter(|previous| previous.content.is_some())
            && (version > previous.version + 1 || (version <= previous.version && !is_first))
        {
            self.violations.push(format!(
                "G14: the change feed has version {version} of {key} after {}",
                previous.version
            ));
        }
    }

    /// Compares the copy with the shadows of a cluster that takes no more writes.
    pub fn differences(&self, cluster_shadows: &Shadows) -> Vec<String> {
        let keys: BTreeSet<_> = self.shadows.keys().chain(cluster_shadows.keys()).collect();
        let differences = keys.into_iter().filter_map(|key| {
            let mirrored_shadow = self.shadows.get(key).filter(|mirrored_shadow| mirrored_shadow.content.is_some());
            let stored_shadow = cluster_shadows.get(key);
            (mirrored_shadow != stored_shadow).then(|| {
                format!("G14: a follower has {mirrored_shadow:?} for {key}, and the cluster {stored_shadow:?}")
            })
        });
        differences.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_repeated_or_missing_version_is_detected() {
        let copy = |version| ShadowCopy {
            version,
            content: Some(String::new()),
        };
        let shadows = |version| Shadows::from([("a".to_owned(), copy(version))]);
        for (feed, faults) in [(&[2, 3, 4][..], 0), (&[4], 1), (&[3, 3, 4], 1), (&[3], 1)] {
            let mut mirror = Mirror::default();
            mirror.load(shadows(2));
            for version in feed {
                mirror.apply("a", copy(*version));
            }
            assert_eq!(
                mirror.violations.len() + mirror.differences(&shadows(4)).len(),
                faults,
                "{feed:?}"
            );
        }
    }
}
