use umbel_core::time::Timestamp;
use umbel_storage::Operation;

use super::*;

/// Rows as release 0.2.0 writes them, key and value. They stay as they are: a new format gets a new sample.
const HEAD: &str = "01=01fb2c010209";
const CURRENT: &str = "02036871=01027b7d07fd006c50c4a0010000056c6f63616c020507";
const NOTE: &str = "030000000000000007=0106000268710107";
const LAST_USE: &str = "056871=01fd006c50c4a0010000";
const OLDER: &str = "040000000000000008=0103026871027b7d07fd006c50c4a0010000056c6f63616c";

#[test]
fn row_format_is_stable() {
    let name = Name::parse("hq").unwrap();
    let resource = || Resource {
        spec: "{}".to_owned(),
        revision: 7,
        changed_at: Timestamp::from_millis(1_790_000_000_000),
        changed_by: "local".to_owned(),
    };
    let head = Head {
        revision: 300,
        resource_count: 2,
        older_bytes: 9,
    };
    let current = CurrentRevision {
        resource: resource(),
        older_revisions: vec![5, 7],
    };
    let note = ChangeRecord {
        request: RequestId(6),
        kind: Kind::Site,
        name: name.clone(),
        outcome: Outcome::Changed(7),
    };
    let older = OldRevision {
        kind: Kind::Role,
        name: name.clone(),
        resource: resource(),
    };
    let written = [
        put_head(&head),
        put_current(Kind::Policy, &name, &current),
        put_change_record(7, &note),
        put_older(8, &older),
        put_last_use(&name, Timestamp::from_millis(1_790_000_000_000)),
    ];
    let written = written.map(|write| {
        let write = write.unwrap();
        let Operation::Put(value) = &write.operation else {
            panic!("a row is stored");
        };
        format!("{}={}", hex::encode(&write.key), hex::encode(value))
    });
    assert_eq!(written, [HEAD, CURRENT, NOTE, OLDER, LAST_USE]);
}

#[test]
fn unknown_formats_are_reported_as_errors() {
    let newer = decode::<Head>(row::HEAD, &[2, 0, 0, 0]).unwrap_err();
    assert_eq!(
        newer.to_string(),
        "a row of kind 1 of the catalog: unknown format 2"
    );
    assert!(decode::<Head>(row::HEAD, &[1, 0, 0]).is_err());
    assert!(number(&[3, 1]).is_err());
}
