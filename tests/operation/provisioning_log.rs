//! The cause of a failed enrollment is reported to both the device and the operator.

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, eventually};

use super::enrolment::{create_bootstrap_ca, publish, register, shell_ok, start_tls_node};

const BATCH: &str = "--cert factory/batch-7.pem --key factory/batch-7.key";

/// Waits for an entry of the log.
pub(super) fn wait_for_log_entry(
    node: &ConfiguredNode,
    method: &str,
    outcome: &str,
    reason: &str,
) -> Value {
    eventually(
        format!("{method}, {outcome}, `{reason}` is in the log"),
        || {
            let log = node
                .http("GET", "/api/v1/provisioning/log", &[], b"")
                .json();
            let is_match = |entry: &&Value| {
                entry["door"] == method
                    && entry["outcome"] == outcome
                    && entry["why"].to_string().contains(reason)
            };
            log["items"].as_array()?.iter().find(is_match).cloned()
        },
    )
}

/// Sends `times` malformed EST requests. Returns the body and status of each response.
fn est(node: &ConfiguredNode, proof: &str, times: usize) -> String {
    let line = format!(
        "curl -sS --cacert ca/ca.pem {proof} -w '%{{http_code}} ' -d rubbish \"$API/.well-known/est/simpleenroll?[1-{times}]\""
    );
    shell_ok(node, &line)
}

#[test]
#[ignore = "system: needs curl and Mosquitto"]
fn rejections_of_every_enrollment_method_are_logged_with_their_cause() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    for status in [201, 409] {
        assert_eq!(
            register(&node, "factory/batch-7", &json!({"device_id": "cam-1"})).0,
            status
        );
    }
    wait_for_log_entry(&node, "register", "accepted", "");
    let conflict = wait_for_log_entry(&node, "register", "ResourceConflict", "`enrolment`");
    assert_eq!(
        [&conflict["device"], &conflict["by"]],
        ["cam-1", "bootstrap:batch-7"]
    );

    let viewer_token = shell_ok(
        &node,
        "umbel token create eyes --user admin --role viewer 2>/dev/null",
    );
    let refused = est(&node, &format!("-u any:{}", viewer_token.trim()), 1);
    assert_eq!(
        refused,
        "token:eyes has no permission to write devices\n403 "
    );
    wait_for_log_entry(&node, "est", "AccessDenied", "no permission");

    shell_ok(&node, "umbel ctl certificate revoke factory/batch-7.pem");
    assert_ne!(publish(&node, "box", "factory/batch-7").code, Some(0));
    wait_for_log_entry(&node, "claim", "AccessDenied", "revoked");
    let output = shell_ok(&node, "umbel ctl provisioning log --device cam-1");
    assert_eq!(output.matches("bootstrap:batch-7").count(), 2, "{output}");
}

#[test]
#[ignore = "system: needs curl"]
fn malformed_requests_throttle_a_certificate_only_at_that_address() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    eventually("the client is throttled", || {
        est(&node, BATCH, 130).contains("\n429").then_some(())
    });
    wait_for_log_entry(&node, "est", "InvalidParameters", "");
    wait_for_log_entry(&node, "est", "Throttled", "too often");
    let elsewhere = est(&node, &format!("{BATCH} -4 --interface 127.0.0.77"), 3);
    assert_eq!(elsewhere.matches("\n400").count(), 3, "{elsewhere}");
}

#[test]
#[ignore = "system: needs curl and OpenSSL"]
fn a_site_scope_can_neither_enroll_nor_see_other_devices() {
    let node = start_tls_node();
    let output = shell_ok(
        &node,
        r#"echo lamp | umbel ca issue --from - --out . >&2
           token=$(umbel token create hq --user admin --devices site:hq 2>/dev/null)
           ask() { curl -sS --cacert ca/ca.pem -H "Authorization: Bearer $token" "$@"; }
           csr=$(openssl req -new -key lamp.key -subj /CN=lamp -outform DER | openssl base64 -A)
           for device in lamp door; do
             ask -o /dev/null -w '%{http_code} ' -H 'Content-Type: application/json' $API/api/v1/devices/register \
               -d '{"device_id": "'$device'", "csr": "'$csr'", "location": {"site_id": "hq"}}'
           done
           ask $API/api/v1/provisioning/log"#,
    );
    assert!(
        output.starts_with("403 201 {\"items\"") && !output.contains("lamp"),
        "{output}"
    );
}
