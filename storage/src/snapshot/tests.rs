use super::*;

/// Magic and format, header, one row, end frame. Backups, disks and nodes of other releases depend
/// on this format.
const SAMPLE: &str = concat!(
    "554d425301",
    "1b00000072f8661d0103fb2c01fe3bec865d546889d60d2c8e6a42f7ae20046d657461",
    "0d0000000187ecd5010002036b65790576616c7565",
    "1400000081febd5c010101fe3bec865d546889d60d2c8e6a42f7ae20",
);

#[test]
fn golden_sample_of_a_snapshot() {
    let table = Table::Shadow;
    let row = digest::hash_row(table as u8, b"key", b"value");
    let mark = AppliedMark {
        index: 300,
        digest: Digest::default().plus(row),
        meta: b"meta".to_vec(),
    };
    let mut writer = Writer::begin(Vec::new(), ShardId(3), &mark).expect("written");
    writer
        .write_row(table as u8, b"key", b"value")
        .expect("written");
    let (bytes, _) = writer.finish().expect("written");
    assert_eq!(hex::encode(&bytes), SAMPLE);
    let mut rows = Vec::new();
    let read = read_rows(&mut bytes.as_slice(), ShardId(3), |table, key, value| {
        rows.push((table, key.to_vec(), value.to_vec()));
        Ok(())
    });
    assert_eq!(read.expect("whole"), mark);
    assert_eq!(rows, [(table, b"key".to_vec(), b"value".to_vec())]);
}
