//! A standalone node whose state has damage that only the first read finds.

use std::{fs, process::Command};

use umbel_tests::{ConfiguredNode, Session, eventually};

use super::backup::get;

const CONFIG: &str = "[cluster]\nshards = 1\n\
    [[listener]]\nname = \"apps\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"anonymous\"\n";
const BLOBS: &str = "state/sled/blobs";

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
    // sled stores large values in files of their own, and reads most of them only on demand.
    let mut writer = connect(&node, Session::new("writer.1"));
    for _ in 0..32 {
        assert_eq!(writer.publish("work", &"x".repeat(40_000)), 0);
    }
    let queued = get(&node, "clients/reader.1")["queued"].clone();
    assert!(queued.as_u64() > Some(0));
    stop(&mut node);
    node.start_again();
    stop(&mut node);

    let data = node.folder().join("data");
    let intact = node.folder().join("intact");
    fs::rename(&data, &intact).unwrap();
    for blob in fs::read_dir(intact.join(BLOBS)).unwrap() {
        assert!(
            Command::new("cp")
                .arg("-a")
                .args([&intact, &data])
                .status()
                .unwrap()
                .success()
        );
        let path = data.join(BLOBS).join(blob.unwrap().file_name());
        let mut bytes = fs::read(&path).unwrap();
        bytes[5_000] ^= 1;
        fs::write(path, bytes).unwrap();

        node.start_again();
        eventually("the session has its queue", || {
            (get(&node, "clients/reader.1")["queued"] == queued).then_some(())
        });
        stop(&mut node);
        fs::remove_dir_all(&data).unwrap();
    }
}
