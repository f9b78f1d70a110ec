//! Commands and jobs.

use serde_json::json;
use umbel_tests::eventually;

use super::Fleet;

/// Logs each request, and exits as the request specifies. `hang` blocks while the agent runs.
const HOOK: &str = r#"
asked=$(cat); printf '%s %s %s\n' "$UMBEL_EXECUTION_KIND" "$UMBEL_EXECUTION_ID" "$asked" >> ran
case $asked in
  *hang*) while kill -0 $PPID; do sleep 0.1; done ;;
  *break*) echo 'the motor is stuck' >&2; exit 1 ;;
  *dance*) exit 64 ;;
  *) echo 'up 3 days' ;;
esac
"#;

#[test]
fn commands_and_jobs_run_once_without_shell_injection() {
    let fleet = Fleet::start();
    fleet.provision("door");
    fleet.write("hook", HOOK);
    let hooks = "--on-command '. ./hook' --on-job '. ./hook'";

    let command = |id: &str, text: &str| {
        let body = json!({"name": "do", "id": id, "payload": {"do": text}}).to_string();
        let headers = [("Content-Type", "application/json")];
        let response = fleet.node.http(
            "POST",
            "/api/v1/devices/door/commands",
            &headers,
            body.as_bytes(),
        );
        assert!(response.status < 300, "{}", response.text());
    };

    let job = |name: &str, text: &str, retries: u8| {
        let spec = json!({"targets": {"devices": ["door"]}, "retries": retries, "action": {"job": {"document": {"do": text}}}});
        fleet.apply(&json!({"kind": "rollout", "name": name, "spec": spec}).to_string());
    };

    let assert_outcome = |path: &str, status: &str, expected: &str| {
        let pointer = if path.starts_with("rollouts") {
            "/items/0/status"
        } else {
            "/status"
        };
        let body = fleet.wait_for_api(path, pointer, status).to_string();
        assert!(body.contains(expected), "{body}");
    };
    let runs = |pattern: &str| fleet.read("ran").matches(pattern).count();

    let agent = fleet.agent("door", hooks);
    fleet.wait_for_status("door", "/is_connected", true);
    let quotes = "'; touch misread; $(touch misread) `touch misread`";
    for (id, text) in [("a", quotes), ("b", "break"), ("c", "dance")] {
        command(id, text);
    }
    assert_outcome("devices/door/commands/a", "succeeded", "up 3 days");
    assert_outcome("devices/door/commands/b", "failed", "the motor is stuck");
    assert_outcome("devices/door/commands/c", "rejected", "64");
    assert!(runs(quotes) == 1 && !fleet.path("misread").exists());

    job("again", "break", 2);
    eventually("each attempt is made", || {
        (runs("job again") == 3).then_some(())
    });
    assert_outcome("rollouts/again/executions", "failed", "the motor is stuck");

    command("d", "hang");
    job("update", "hang", 0);
    eventually("both run", || (runs("hang") == 2).then_some(()));

    drop(agent);
    command("e", "while it is away");
    job("later", "while it is away", 0);
    let agent = fleet.agent("door", hooks);
    assert_outcome("devices/door/commands/d", "failed", "interrupted");
    assert_outcome("rollouts/update/executions", "failed", "interrupted");
    assert_outcome("devices/door/commands/e", "succeeded", "");
    assert_outcome("rollouts/later/executions", "succeeded", "");

    // An update that reboots the device reports its outcome afterward.
    job("reboot", "hang", 0);
    eventually("the job runs", || (runs("job reboot") == 1).then_some(()));
    drop(agent);
    let _agent = fleet.agent(
        "door",
        "--on-interrupted 'grep -q hang' --on-command 'sleep 600' --hook-timeout 5s",
    );
    command("f", "anything");
    job("nobody", "anything", 0);
    assert_outcome("rollouts/reboot/executions", "succeeded", "");
    assert_outcome("rollouts/nobody/executions", "rejected", "takes no jobs");
    assert_outcome("devices/door/commands/f", "failed", "killed after");
    assert_eq!((runs("hang"), runs("away"), runs("job again")), (3, 2, 3));
}
