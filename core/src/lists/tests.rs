use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::time::Timestamp;

const NOW: Timestamp = Timestamp::from_millis(1);

/// Odd contents are of another model.
fn change(
    list: &mut Manifest,
    ids: std::ops::Range<usize>,
    content: Option<u8>,
) -> Result<(), ListFullError> {
    let content = content.map(|byte| Content {
        model: Some(format!("m{}", byte % 2)),
        digest: [byte; 32],
    });
    let edit = list.edit(
        &ids.map(|id| (id.to_string(), content.clone())).collect(),
        NOW,
    )?;
    list.apply(edit);
    Ok(())
}

proptest! {
    /// Like real devices, the model uses the highest version among its rows. It also moves between
    /// two sites.
    #[test]
    fn a_device_converges_despite_lost_or_repeated_responses(
        turns in prop::collection::vec(
            (0..2_usize, 0..5_usize, prop::option::of(0..6_u8), prop::bool::weighted(0.15), any::<bool>()),
            1..60,
        ),
    ) {
        let mut lists = [Manifest::default(), Manifest::default()];
        let (mut site, mut status) = (0, Status::default());
        let mut rows: BTreeMap<String, (u64, Content)> = BTreeMap::new();
        for (changed, id, content, moves, arrives) in turns {
            change(&mut lists[changed], id..id + 1, content).unwrap();
            site ^= usize::from(moves);
            let (list, source) = (&lists[site], Source { site: site.to_string(), ..Source::default() });
            let since = rows.values().map(|(version, _)| *version).max().unwrap_or_default();
            let diff = list.diff(status.can_resume_from(&source, since).then_some(since), Some("M0"));
            status = status.after_sync(source, since, &diff, NOW);
            if arrives {
                rows.retain(|id, _| !diff.is_full && !diff.removals.contains(id));
                for id in diff.additions {
                    let content = list.get(&id).unwrap().clone();
                    rows.insert(id, (diff.version, content));
                }
                let wanted = list.after("").filter_map(|(id, one)| Some((id, one.content_for(Some("m0"))?)));
                prop_assert!(wanted.eq(rows.iter().map(|(id, (_, content))| (id, content))));
            }
        }
    }
}

#[test]
fn a_list_is_bounded_and_pruned_tombstones_force_a_full_sync() {
    let (mut list, max) = (Manifest::default(), ENTRIES_MAX);
    change(&mut list, 0..max, Some(0)).unwrap();
    assert_eq!(change(&mut list, max..max + 1, Some(0)), Err(ListFullError));
    let had = list.version();
    change(&mut list, 0..max, None).unwrap();
    change(&mut list, max..max + 2, Some(0)).unwrap();
    assert_eq!(list.diff(Some(had), None).removals.len(), max);
    change(&mut list, max..max + 1, None).unwrap();
    assert_eq!(list.rows(), max + 1);
    let is_full = |since| list.diff(Some(since), None).is_full;
    assert_eq!(
        [0, had, had + 1, u64::MAX].map(is_full),
        [false, true, false, true]
    );
}

#[test]
fn only_a_version_that_this_cluster_gave_the_device_is_continued() {
    let (mut list, source) = (Manifest::default(), Source::default());
    change(&mut list, 0..9, Some(0)).unwrap();
    let new = Status::default().issued_by(Some("old machine".to_owned()));
    assert!(!new.can_resume_from(&source, 5));
    let synced = new.after_sync(source.clone(), 0, &list.diff(Some(0), None), NOW);
    assert!(synced.can_resume_from(&source, 9) && !synced.can_resume_from(&source, 5));
    let rebuilt = synced.issued_by(Some("new machine".to_owned()));
    assert!(!rebuilt.can_resume_from(&source, 9));
}
