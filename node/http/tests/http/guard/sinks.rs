//! The permission to test sinks.

use umbel_core::{
    catalog::{Change, Conditions, Kind, Verb},
    escalation::Grant,
    ids::Name,
};
use umbel_services::access::Grantor;

use super::{
    fixture::{SecureApi, hq_operator, role},
    send_request,
};

#[tokio::test]
async fn testing_an_unsaved_sink_needs_the_permission_to_write_sinks() {
    let api = SecureApi::new().await;
    // Only a permitted caller reaches the validation, which rejects this URL.
    let body = r#"{"spec": {"type": "webhook", "url": "x"}}"#;
    for name in ["viewer", "operator", "admin"] {
        let (header, token) = api.people.token(name, role(name));
        let headers = [
            (header, token.as_str()),
            ("content-type", "application/json"),
        ];
        let response = send_request(&api, "POST", "/api/v1/sink-tests", &headers, body).await;

        let problem = response.json();
        if name == "admin" {
            assert_eq!(problem["errors"][0]["pointer"], "#/spec/url", "{problem}");
        } else {
            assert_eq!(response.status, 403, "{problem}");
            assert!(problem["detail"].to_string().contains("sinks"), "{problem}");
        }
    }
}

#[tokio::test]
async fn a_denied_test_omits_the_placeholder_name() {
    let api = SecureApi::new().await;
    let change = Change {
        kind: Kind::Sink,
        name: Name::parse("unsaved-0").unwrap(),
        verb: Verb::Replace(r#"{"type":"webhook","url":"https://localhost"}"#.to_owned()),
        conditions: Conditions::default(),
        caller: "test".to_owned(),
    };
    let result = Grantor::new(&api.node.services, &hq_operator()).check(Grant::Test(&change));
    let error = result.unwrap_err().to_string();
    assert!(error.contains("testing this sink"), "{error}");
}
