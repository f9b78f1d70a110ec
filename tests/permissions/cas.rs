//! Limits on bootstrap certificates, and protection against deleting a CA that is in use.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{eventually, umbel};

use super::{
    client::{https, tls},
    fleet::Fleet,
};

#[test]
fn a_bootstrap_certificate_does_not_get_the_name_of_a_shared_certificate() {
    let fleet = Fleet::start();
    let factory = fleet.node.folder().join("factory");
    let dir = factory.to_str().unwrap();
    for command in [
        ["init", "--name", "Factory"].as_slice(),
        &["issue", "batch", "--out", dir],
    ] {
        let output = umbel(&[["ca", "--dir", dir].as_slice(), command].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    let certificate = fs::read_to_string(factory.join("ca.pem")).unwrap();
    let ca_spec = json!({"certificate": certificate, "bootstrap": true});
    fleet.define("authorities/factory", &ca_spec);
    let (pem, key) = (factory.join("batch.pem"), factory.join("batch.key"));
    let client = tls(&fleet.node.folder().join("ca/ca.pem"), Some((&pem, &key)));
    let register = |device: &str| {
        let body = json!({"device_id": device, "csr": fleet.csr}).to_string();
        let request = ("POST", "/api/v1/devices/register");
        let headers = [("content-type", "application/json")];
        https(
            fleet.node.listener_address("api"),
            &client,
            request,
            &headers,
            &body,
        )
        .map(|response| response.status)
    };
    eventually("the factory's CA is trusted", || {
        register("lamp").filter(|status| *status < 300)
    });
    assert_eq!(register("cameras"), Some(403));
    assert_eq!(fleet.get(&fleet.admin, "devices/cameras").status, 404);
}

#[test]
fn a_ca_is_in_use_until_its_last_active_certificate_is_revoked() {
    let fleet = Fleet::start();
    let issued = fleet.enroll(&fleet.admin, "hq-door").unwrap();
    let delete = || fleet.request_as(&fleet.admin, "DELETE", "authorities/default", &Value::Null);
    let refused = delete();
    assert_eq!(refused.status, 409, "{}", refused.text());
    assert_eq!(
        refused.json()["dependents"],
        json!([{"kind": "certificate", "name": issued.id}])
    );
    fleet.admin_request("POST", "devices/hq-door/certificates/revoke", &json!({}));
    assert_eq!(delete().status, 204);
}
