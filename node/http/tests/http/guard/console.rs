//! Tests of the console endpoints for a caller with a device scope.

use serde_json::json;

use super::{
    fixture::{SecureApi, hq_operator, role},
    send_request,
};
use crate::console::DigestReader;

#[tokio::test(start_paused = true)]
async fn counts_and_digests_respect_the_device_scope() {
    let api = SecureApi::new().await;
    api.node.add_device("here", r#"{"site":"hq"}"#).await;
    api.node.add_device("there", r#"{"site":"plant"}"#).await;
    assert_eq!(send_request(&api, "GET", "/", &[], "").await.status, 200);

    let unscoped = api.people.token("all", role("viewer"));
    let scoped = api.people.token("hq", hq_operator());
    let (unscoped, scoped) = (
        [(unscoped.0, unscoped.1.as_str())],
        [(scoped.0, scoped.1.as_str())],
    );
    // The result cached for the first caller must not be served to the second.
    for (token, sites) in [(unscoped, 2), (scoped, 1)] {
        let fleet = send_request(&api, "GET", "/api/v1/fleet", &token, "")
            .await
            .json();
        assert_eq!(fleet["site_count"], sites);
        assert_eq!(fleet["devices"]["never"], sites);
    }

    let mut fleet = DigestReader::open(&api.router, "", &scoped).await;
    let mut other = DigestReader::open(&api.router, "?client=there", &scoped).await;
    api.node.add_device("far", r#"{"site":"plant"}"#).await;
    api.node.connect("there").await;
    for digest in [fleet.next().await, other.next().await] {
        assert_eq!(digest["changed"], json!([]));
        assert_eq!(digest["events"], json!([]));
    }
}
