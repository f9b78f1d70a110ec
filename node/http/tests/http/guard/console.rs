//! Tests of the console endpoints for a caller with a device scope.

use serde_json::json;

use super::{
    fixture::{SecureApi, hq_operator, role},
    send_request,
};
use crate::console::DigestReader;

#[tokio::test(start_paused = true)]
async fn counts_and_digests_respect_the_device_scope() {
    let door = SecureApi::new().await;
    door.node.add_device("here", r#"{"site":"hq"}"#).await;
    door.node.add_device("there", r#"{"site":"plant"}"#).await;
    assert_eq!(send_request(&door, "GET", "/", &[], "").await.status, 200);
    let all = door.people.token("all", role("viewer"));
    let some = door.people.token("hq", hq_operator());
    let (all, some) = ([(all.0, all.1.as_str())], [(some.0, some.1.as_str())]);
    // The result cached for the first caller must not be served to the second.
    for (token, sites) in [(all, 2), (some, 1)] {
        let fleet = send_request(&door, "GET", "/api/v1/fleet", &token, "")
            .await
            .json();
        assert_eq!(fleet["site_count"], sites);
        assert_eq!(fleet["devices"]["never"], sites);
    }

    let mut fleet = DigestReader::open(&door.router, "", &some).await;
    let mut other = DigestReader::open(&door.router, "?client=there", &some).await;
    door.node.add_device("far", r#"{"site":"plant"}"#).await;
    door.node.connect("there").await;
    for digest in [fleet.next().await, other.next().await] {
        assert_eq!(digest["changed"], json!([]));
        assert_eq!(digest["events"], json!([]));
    }
}
