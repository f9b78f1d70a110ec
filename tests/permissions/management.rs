//! Device scopes on the routes that add devices, preview rules and list clients.

use serde_json::json;

use super::fleet::Fleet;

#[test]
fn a_site_operator_issues_certificates_only_within_its_permissions() {
    let fleet = Fleet::start();
    let operator = fleet.hq_operator();
    let issue = |token, device: &str, body| {
        fleet.request_as(
            token,
            "POST",
            &format!("devices/{device}/certificates"),
            &body,
        )
    };
    fleet.admin_request(
        "PATCH",
        "devices/hq-door/shadows/$classic",
        &json!({"desired": {"on": true}}),
    );
    for body in [json!({}), json!({"csr": fleet.csr})] {
        let has_csr = body.get("csr").is_some();
        let issued = issue(&operator, "hq-door", body).json();
        assert_eq!(issued.get("private_key").is_none(), has_csr, "{issued}");
        assert!(
            issued["mqtt"].is_null(),
            "no listener is for device certificates"
        );
        assert!(fleet.can_read_shadow(&fleet.credential_in(&issued).unwrap(), "hq-door"));
    }
    assert_eq!(issue(&operator, "plant-door", json!({})).status, 404);
    // The policy of this group reaches beyond the site.
    fleet.admin_request(
        "PUT",
        "devices/hq-gateway",
        &json!({"site": "hq", "groups": ["gateways"]}),
    );
    assert_eq!(issue(&operator, "hq-gateway", json!({})).status, 403);
    let viewer = fleet.token("viewer", "viewer", None);
    assert_eq!(issue(&viewer, "hq-door", json!({})).status, 403);
}

#[test]
fn previews_and_client_prefixes_reveal_no_other_devices() {
    let fleet = Fleet::start();
    let operator = fleet.hq_operator();
    let rule = json!({"spec": {"type": "offline"}});
    for token in [&operator, &fleet.token_for("rules", &["alert-rules"])] {
        assert_eq!(
            fleet
                .request_as(token, "POST", "alert-rule-preview", &rule)
                .status,
            403
        );
    }
    let _clients = ["hq-door", "plant-door", "plant-gate"].map(|id| fleet.connect(id));
    let page = |prefix: &str| {
        let page = fleet
            .get(&operator, &format!("clients?limit=1&prefix={prefix}"))
            .json();
        (
            page["items"].as_array().unwrap().len(),
            page.get("next").is_some(),
        )
    };
    assert_eq!(page("plant"), page("unused"));
    assert_eq!(page("hq").0, 1);
    assert_eq!(
        fleet
            .get(&operator, "clients/plant-door/subscriptions")
            .status,
        404
    );
    assert_eq!(fleet.get(&operator, "cluster/usage").status, 403);
}
