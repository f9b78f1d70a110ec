//! The online rewrite of the log.

use super::*;
use crate::test_files::contains;

#[test]
fn a_rewrite_drops_purged_bytes_and_keeps_concurrent_appends() {
    let home = tempfile::tempdir().unwrap();
    let log = Log::open(&options(home.path())).unwrap();
    let canaries = ["q7Zk2Xw9Lp4Vb8Rn", "Hs3Jd6Fy1Tc5Gm0E"];
    append(&log, G, 1, &canaries).unwrap();
    append(&log, G, 3, &["kept"]).unwrap();

    // The first round moves the second canary to a `.rewrite` file.
    for (index, canary) in (1..).zip(canaries) {
        wait(|callback| log.purge(G, index, Bytes::from_static(b"id"), callback)).unwrap();
        assert!(contains(home.path(), canary));
        std::thread::scope(|scope| {
            let rewriting = scope.spawn(|| log.rewrite().unwrap());
            while !rewriting.is_finished() {
                append(&log, G, log.range(G).end, &["new"]).unwrap();
            }
        });
        assert!(!contains(home.path(), canary));
    }

    let crashed = tempfile::tempdir().unwrap();
    copy(home.path(), crashed.path());
    let recovered = Log::open(&options(crashed.path())).unwrap();
    assert_eq!(recovered.range(G), 3..log.range(G).end);
    assert_eq!(all(&recovered, G), all(&log, G));
}
