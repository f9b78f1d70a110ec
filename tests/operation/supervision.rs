//! A panic in a long-lived task restarts the task or stops the node.

use umbel_testbed::{Launcher, log, single_node_config};
use umbel_tests::{Node, eventually, program};

#[test]
fn a_panic_in_a_critical_task_stops_the_node() {
    for task in [
        "report_forwarding",
        "controller_frames",
        "audit_journal",
        "link_listener",
        "mqtt_listener",
        "history_writer",
    ] {
        let folder = tempfile::tempdir().unwrap();
        let config = single_node_config(&folder.path().join("data"))
            + "[cluster]\nshards = 1\nbind = \"127.0.0.1:0\"\n";
        let launcher = Launcher::new(&program("umbel"), folder.path(), &config)
            .unwrap()
            .environment(vec![("UMBEL_PANIC_IN".to_owned(), task.to_owned())]);

        let config = launcher.config().display().to_string();
        let outcome = launcher
            .run(&["cluster", "init", "--config", &config])
            .unwrap();
        assert_eq!(outcome.code, Some(0), "{outcome:?}");

        let status = launcher.spawn().unwrap().wait().expect(task);

        let log = log(folder.path());
        let is_cause = |line: &str| line.contains("critical task panicked") && line.contains(task);
        assert!(log.lines().any(is_cause), "{task}: {log}");
        assert_eq!(status.code(), Some(1));
    }
}

#[test]
fn a_panic_in_the_alert_evaluator_restarts_it() {
    let node = Node::with(&[("UMBEL_PANIC_IN", "alert_evaluator")]);
    eventually("the task starts and panics a second time", || {
        node.log()
            .matches("a task panicked; restarting it")
            .nth(1)
            .map(drop)
    });
    assert_eq!(node.http("GET", "/readyz", &[], b"").status, 200);
}
