//! Whoever gets no certificate is told why, and so is the operator.

use serde_json::{Value, json};
use umbel_tests::{Served, eventually};

use super::enrolment::{done, doors, factory, publish, register};

const BATCH: &str = "--cert factory/batch-7.pem --key factory/batch-7.key";

/// Waits for an entry of the log.
pub(super) fn logged(node: &Served, door: &str, outcome: &str, why: &str) -> Value {
    eventually(format!("{door}, {outcome}, `{why}` is in the log"), || {
        let log = node
            .http("GET", "/api/v1/provisioning/log", &[], b"")
            .json();
        let is_it = |one: &&Value| {
            one["door"] == door && one["outcome"] == outcome && one["why"].to_string().contains(why)
        };
        log["items"].as_array()?.iter().find(is_it).cloned()
    })
}

/// What EST answers to rubbish, so many times: the text and the status.
fn est(node: &Served, proof: &str, times: usize) -> String {
    let line = format!(
        "curl -sS --cacert ca/ca.pem {proof} -w '%{{http_code}} ' -d rubbish \"$API/.well-known/est/simpleenroll?[1-{times}]\""
    );
    done(node, &line)
}

#[test]
#[ignore = "system: needs curl and Mosquitto"]
fn refusals_of_every_door_are_listed_with_their_cause() {
    let node = doors();
    factory(&node);
    for status in [201, 409] {
        assert_eq!(
            register(&node, "factory/batch-7", &json!({"device_id": "cam-1"})).0,
            status
        );
    }
    logged(&node, "register", "accepted", "");
    let taken = logged(&node, "register", "ResourceConflict", "`enrolment`");
    assert_eq!(
        [&taken["device"], &taken["by"]],
        ["cam-1", "bootstrap:batch-7"]
    );

    let viewer = done(
        &node,
        "umbel token create eyes --user admin --role viewer 2>/dev/null",
    );
    let refused = est(&node, &format!("-u any:{}", viewer.trim()), 1);
    assert_eq!(
        refused,
        "token:eyes has no permission to write devices\n403 "
    );
    logged(&node, "est", "AccessDenied", "no permission");

    done(&node, "umbel ctl certificate revoke factory/batch-7.pem");
    assert_ne!(publish(&node, "box", "factory/batch-7").code, Some(0));
    logged(&node, "claim", "AccessDenied", "revoked");
    let shown = done(&node, "umbel ctl provisioning log --device cam-1");
    assert_eq!(shown.matches("bootstrap:batch-7").count(), 2, "{shown}");
}

#[test]
#[ignore = "system: needs curl"]
fn a_certificate_that_sends_rubbish_is_slowed_down_at_its_address_only() {
    let node = doors();
    factory(&node);
    eventually("it has to wait", || {
        est(&node, BATCH, 130).contains("\n429").then_some(())
    });
    logged(&node, "est", "InvalidParameters", "");
    logged(&node, "est", "Throttled", "too often");
    let elsewhere = est(&node, &format!("{BATCH} -4 --interface 127.0.0.77"), 3);
    assert_eq!(elsewhere.matches("\n400").count(), 3, "{elsewhere}");
}

#[test]
#[ignore = "system: needs curl and OpenSSL"]
fn rights_for_one_site_neither_enrol_nor_show_other_devices() {
    let node = doors();
    let said = done(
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
        said.starts_with("403 201 {\"items\"") && !said.contains("lamp"),
        "{said}"
    );
}
