//! Managing a fleet with the noun commands of `umbel ctl`.

use serde_json::{Value, json};
use umbel_tests::{Cluster, ConfiguredNode, Session, eventually, umbel};

use super::enrolment::{shell, shell_ok, start_tls_node};

fn ctl(node: &ConfiguredNode, line: &str) -> String {
    shell_ok(node, &format!("umbel ctl {line}"))
}

fn ctl_json(node: &ConfiguredNode, line: &str) -> Value {
    ctl(node, &format!("-o json {line}")).parse().unwrap()
}

fn fails(node: &ConfiguredNode, line: &str, code: i32, message: &str) {
    let outcome = shell(node, &format!("umbel ctl {line}"));
    assert!(
        outcome.code == Some(code) && outcome.error.contains(message),
        "{line}: {outcome:?}"
    );
}

fn first_column(node: &ConfiguredNode, line: &str) -> Vec<String> {
    ctl(node, line)
        .lines()
        .skip(1)
        .map(|row| row.split(' ').next().unwrap().to_owned())
        .collect()
}

fn fleet(ids: &[&str]) -> ConfiguredNode {
    let node = start_tls_node();
    for id in ids {
        ctl(
            &node,
            &format!("device create {id} --type door --no-certificate"),
        );
    }
    node
}

fn connect(node: &ConfiguredNode, id: &str) -> Session {
    let [ca, certificate, key] =
        ["ca.pem", "device.pem", "device.key"].map(|file| node.folder().join(id).join(file));
    let mut session = Session::new(id).with_certificate(&ca, &certificate, &key);
    assert_eq!(session.try_open(node.listener_address("mqtts")), Some(0));
    session
}

#[test]
fn a_created_device_connects_with_its_files() {
    let node = start_tls_node();
    ctl(&node, "device create door-7 --type door --site hq");
    connect(&node, "door-7").disconnect();
    assert_eq!(shell_ok(&node, "stat -c %a door-7/device.key"), "600\n");

    fails(&node, "certificate create door-7", 2, "--out");
    fails(
        &node,
        "device create door-7 --out other",
        3,
        "already exists",
    );
    assert!(!node.folder().join("other/device.key").exists());
    assert_eq!(ctl_json(&node, "device get door-7")["site"], "hq");

    shell_ok(&node, "umbel ca --dir foreign init");
    fails(
        &node,
        "device create door-9 --ca-dir foreign",
        1,
        "does not trust",
    );
    ctl(&node, "device create door-8 --ca-dir ca");
    assert_eq!(
        first_column(&node, "certificate list --device door-8").len(),
        1
    );
    let mut session = connect(&node, "door-8");
    session.subscribe("umbel/devices/door-8/ping", 1);
    assert!(ctl(&node, "client get door-8").contains("door-8/ping"));
}

#[test]
fn devices_are_searched_sorted_edited_and_deleted() {
    let node = fleet(&["door-1", "door-2", "gate-1"]);
    assert_eq!(
        first_column(&node, "device list --search OOR- --sort -id"),
        ["door-2", "door-1"]
    );
    ctl(&node, "device edit door-1 --tag floor=3 --tag a.b=c");
    assert_eq!(
        ctl_json(&node, "device edit door-1 --unset tags.a.b")["tags"],
        json!({"floor": "3"})
    );
    assert!(ctl(&node, "device get door-1").contains(" ago)"));
    fails(&node, "device edit door-1", 2, "nothing to change");
    ctl(&node, "device edit -q 'id:door-*' --site old --wait");

    fails(&node, "device delete -q ''", 2, "empty");
    assert_eq!(
        ctl(&node, "device delete -q site:old --dry-run"),
        "would delete 2 devices\n"
    );
    assert_eq!(
        ctl(&node, "device delete -q site:old"),
        "deleted 2 devices\n"
    );
    fails(&node, "device delete door-1 gate-1", 3, "only 1 of 2");
    assert_eq!(ctl(&node, "device list --count"), "0\n");
}

#[test]
fn resources_are_created_and_edited_without_a_file() {
    let node = start_tls_node();
    ctl(&node, "channel create ops type=mqtt topic=alerts/ops");
    for (name, limit) in [("a", 9), ("b", 80), ("c", 10)] {
        ctl(
            &node,
            &format!("alert-rule create {name} type=metric metric=t value_above={limit}"),
        );
    }
    ctl(
        &node,
        "alert-rule edit a 'channels=[ops]' 'description=no: #1'",
    );
    let spec = &ctl_json(&node, "resource get alert-rule a")["spec"];
    assert_eq!(
        (&spec["channels"], &spec["description"]),
        (&json!(["ops"]), &json!("no: #1"))
    );
    assert_eq!(
        ctl(&node, "alert-rule get a -o yaml | umbel ctl apply -f -"),
        "alert-rule a unchanged\n"
    );
    assert_eq!(
        first_column(&node, "alert-rule list --sort -spec.value_above --limit 2"),
        ["b", "c"]
    );
    fails(&node, "alert-rule list --sort size", 2, "changed_at");
    fails(&node, "channel create ops type=mqtt topic=other", 3, "ops");
    fails(&node, "channel edit ops", 2, "terminal");
    ctl(&node, "alert-rule delete a");
    fails(&node, "alert-rule get a", 3, "404");
}

#[test]
fn earlier_spellings_give_the_same_json() {
    let node = fleet(&["door", "list", "help"]);
    for line in [
        "command door list",
        "command send list open",
        "command -- list open",
    ] {
        assert_eq!(ctl_json(&node, line)["status"], "queued");
    }
    assert_eq!(
        ctl_json(&node, "command -q '*' list --dry-run")["devices"],
        3
    );
    for (earlier, current) in [
        ("devices", "device list"),
        ("get devices", "device list"),
        ("device door", "device get door"),
        ("device help", "device get help"),
        ("device -- list", "device get list"),
        ("commands door", "command list door"),
        ("get alert-rules", "alert-rule list"),
        ("alerts --state resolved", "alert list --state resolved"),
        ("events --device door", "event list --device door"),
        ("sites", "site-link list"),
    ] {
        assert_eq!(
            ctl_json(&node, earlier),
            ctl_json(&node, current),
            "{earlier}"
        );
    }
    fails(&node, "alert --state all list", 2, "after the verb");
    fails(&node, "device door delete list", 2, "verb");
}

#[test]
fn bash_completes_a_verb() {
    let script = umbel(&["completion", "bash"]).out
        + "COMP_WORDS=(umbel ctl alert-rule cr); COMP_CWORD=3; _umbel umbel cr alert-rule; echo $COMPREPLY\n";
    assert_eq!(
        umbel_tests::outcome(&mut std::process::Command::new("bash"), &script).out,
        "create\n"
    );
}

#[test]
fn status_shows_a_missing_node_and_degraded_shards() {
    let mut cluster = Cluster::start();
    let missing = format!("node {} is ", cluster.id(2));
    cluster.node_mut(2).kill();
    let node = cluster.node(0);
    eventually("status names the problems and still succeeds", || {
        let status = node.umbel(&["ctl", "--server", &node.server(), "status"]);
        let is_shown = status.out.contains(&missing) && status.out.contains("shards    DEGRADED");
        (is_shown && status.code == Some(0)).then_some(())
    });
}

/// Runs a command on a pseudo-terminal, and types one answer.
fn on_terminal(node: &ConfiguredNode, line: &str, input: &str, code: i32) -> String {
    let outcome = shell(
        node,
        &format!("script -qec \"{line}\" /dev/null <<< '{input}'"),
    );
    assert_eq!(outcome.code, Some(code), "{line}: {outcome:?}");
    outcome.out
}

#[test]
#[ignore = "system: needs script of util-linux"]
fn a_bulk_action_asks_on_a_terminal() {
    let node = fleet(&["a", "b"]);
    ctl(
        &node,
        "configuration create doors type=door 'versions={v1.0: {n: 1}, v1.1: {n: 2}}'",
    );
    ctl(
        &node,
        "configuration get doors | sed s/v1.1/v1.2/ > next.yaml",
    );
    ctl(
        &node,
        "rollout create later draft=true targets.query=type:door action.command.name=open",
    );
    let state = || {
        ["configuration list", "get rollouts", "device list --count"]
            .map(|line| ctl_json(&node, line))
    };
    let before = state();
    for line in [
        "command -q type:door reboot",
        "device edit -q type:door --site hq",
        "device delete a b",
        "config activate doors v1.0",
        "configuration delete doors",
        "apply -f next.yaml",
        "rollout start later",
        "rollout create now targets.query=type:door action.command.name=open",
    ] {
        let output = on_terminal(&node, &format!("umbel ctl {line}"), "", 1);
        assert!(
            output.contains("2 devices") && output.contains("[y/N]"),
            "{line}: {output}"
        );
    }
    assert_eq!(state(), before);
    let send = "umbel ctl command send -q type:door open";
    for line in [
        format!("{send} --yes"),
        format!("{send} -o json"),
        format!("{send} > captured"),
        format!("UMBEL_YES=1 {send}"),
    ] {
        assert!(
            !on_terminal(&node, &line, "n", 0).contains("[y/N]"),
            "{line}"
        );
    }
    on_terminal(&node, &format!("UMBEL_YES=0 {send}"), "n", 1);
    assert!(on_terminal(&node, "umbel ctl device delete a b", "y", 0).contains("deleted 2"));
}

#[test]
#[ignore = "system: needs script of util-linux"]
fn the_editor_never_overwrites_a_concurrent_change() {
    let node = start_tls_node();
    ctl(&node, "site create hq description=first");
    let edit = |editor: &str, code| {
        on_terminal(
            &node,
            &format!("TMPDIR=. VISUAL='{editor}' umbel ctl site edit hq"),
            "",
            code,
        )
    };
    edit("sed -i s/first/second/", 0);
    edit(
        "umbel ctl site edit hq description=other; sed -i s/second/third/",
        3,
    );
    assert!(ctl(&node, "site get hq").contains("other"));
    assert!(shell_ok(&node, "cat umbel-*.yaml").contains("third"));
}

#[test]
#[ignore = "slow, system: needs script of util-linux"]
fn a_long_operation_shows_its_progress_on_a_terminal() {
    let cluster = Cluster::start();
    let line = format!(
        "umbel ctl --server {} cluster rotate-gossip-key --wait",
        cluster.node(0).server()
    );
    let mut script = std::process::Command::new("script");
    script
        .args(["-qec", &line, "/dev/null"])
        .env("PATH", umbel_tests::search_path());
    let output = umbel_tests::outcome(&mut script, "").out;
    assert!(output.contains("s] waiting until"), "{output}");
}
