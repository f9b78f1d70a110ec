//! Who may say that a device is there.

use super::{
    ask,
    people::{Door, role},
};
use crate::support::{JSON, call};

const LAMP: &str = "/api/v1/devices/lamp/heartbeat";

#[tokio::test]
async fn a_device_speaks_for_itself_and_for_no_other() {
    let door = Door::new();
    let lamp = door.as_device("lamp");
    let send = async |uri: &str| call(&lamp, "POST", uri, &[JSON], "{}".to_owned()).await;
    assert_eq!(send(LAMP).await.status, 200, "it need not be known");
    door.memory.add_device("door", "{}");
    let refused = send("/api/v1/devices/door/heartbeat").await;
    let refused = refused.is_problem(403, "forbidden");
    let detail = "a device certificate gives access only to the resources of that device";
    assert_eq!(refused["detail"], detail);
    let state = |id: &str| {
        door.memory
            .with(|tables| tables.record(id).presence.as_str())
    };
    assert_eq!((state("lamp"), state("door")), ("online", "never"));
}

#[tokio::test]
async fn others_need_the_right_to_change_the_device() {
    let door = Door::new();
    door.memory.add_device("lamp", "{}");
    ask(&door, "POST", LAMP, &[JSON], "{}")
        .await
        .is_problem(401, "unauthorized");
    for (name, status) in [("viewer", 403), ("operator", 200)] {
        let token = door.people.token(name, role(name));
        let token = (token.0, token.1.as_str());
        let answer = ask(&door, "POST", LAMP, &[token, JSON], "{}").await;
        assert_eq!(answer.status, status, "{name}");
        let unknown = "/api/v1/devices/nowhere/heartbeat";
        let answer = ask(&door, "POST", unknown, &[token, JSON], "{}").await;
        assert_eq!(answer.status, if status == 200 { 404 } else { 403 });
    }
}
