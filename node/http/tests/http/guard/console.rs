//! What the console's routes tell somebody who is there for some devices.

use serde_json::json;

use super::{
    ask,
    people::{Door, at_hq, role},
};
use crate::console::Digests;

#[tokio::test(start_paused = true)]
async fn counts_and_digests_leave_out_what_a_right_does_not_reach() {
    let door = Door::new().await;
    door.node.add_device("here", r#"{"site":"hq"}"#).await;
    door.node.add_device("there", r#"{"site":"plant"}"#).await;
    assert_eq!(ask(&door, "GET", "/", &[], "").await.status, 200);
    let all = door.people.token("all", role("viewer"));
    let some = door.people.token("hq", at_hq());
    let (all, some) = ([(all.0, all.1.as_str())], [(some.0, some.1.as_str())]);
    // One after the other: what is kept for the first is not for the second.
    for (token, sites) in [(all, 2), (some, 1)] {
        let fleet = ask(&door, "GET", "/api/v1/fleet", &token, "").await.json();
        assert_eq!(fleet["site_count"], sites);
        assert_eq!(fleet["devices"]["never"], sites);
    }

    let mut fleet = Digests::open(&door.router, "", &some).await;
    let mut other = Digests::open(&door.router, "?client=there", &some).await;
    door.node.add_device("far", r#"{"site":"plant"}"#).await;
    door.node.connect("there").await;
    for digest in [fleet.next().await, other.next().await] {
        assert_eq!(digest["changed"], json!([]));
        assert_eq!(digest["events"], json!([]));
    }
}
