//! A standalone node whose state has damage that only the first read finds.

use std::fs;

use umbel_tests::{ConfiguredNode, Session, TEST_TIMEOUT};

use super::history_erasure::contains;

const CONFIG: &str = "[cluster]\nshards = 1\n\
    [[listener]]\nname = \"apps\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"anonymous\"\n";
const CANARY: &str = "q7Zk2Xw9Lp4Vb8Rn";

fn connect(node: &ConfiguredNode, mut session: Session) -> Session {
    assert_eq!(session.try_open(node.listener_address("apps")), Some(0));
    session
}

fn stop(node: &mut ConfiguredNode) {
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
}

#[test]
fn f14_a_shard_that_is_rebuilt_during_the_start_keeps_its_sessions() {
    let mut node = ConfiguredNode::start(CONFIG, |_| {});
    let mut reader = connect(&node, Session::new("reader.1").durable(600));
    assert_eq!(reader.subscribe("work", 1), 1);
    reader.disconnect();
    // sled stores large values in files of their own, and reads them only on demand.
    let payload = CANARY.repeat(2_500);
    let mut writer = connect(&node, Session::new("writer.1"));
    for _ in 0..8 {
        assert_eq!(writer.publish("work", &payload), 0);
    }
    stop(&mut node);
    node.start_again();
    stop(&mut node);

    let mut damaged_count = 0;
    for entry in fs::read_dir(node.folder().join("data/state/sled/blobs")).unwrap() {
        let path = entry.unwrap().path();
        if contains(&path, CANARY) {
            let mut bytes = fs::read(&path).unwrap();
            bytes[5_000] ^= 1;
            fs::write(path, bytes).unwrap();
            damaged_count += 1;
        }
    }
    assert!(damaged_count > 0);

    node.start_again();
    let mut writer = connect(&node, Session::new("writer.1"));
    assert_eq!(writer.publish("work", "new"), 0);
    let mut reader = connect(&node, Session::new("reader.1").durable(600));
    for expected in [payload.as_str(); 8].into_iter().chain(["new"]) {
        assert_eq!(reader.message(TEST_TIMEOUT).unwrap().payload, expected);
    }
}
