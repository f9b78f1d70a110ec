//! Tests of the connection endpoints: get, disconnect, list subscriptions and send direct messages.

use super::*;

#[tokio::test]
async fn a_connection_is_shown_without_its_socket_unless_asked() {
    let aws = Aws::open().await;
    aws.node.connect("a").await;
    let plain = aws.get("/connections/a").await.json();
    let expected = json!({
        "clientId": "a", "connected": true, "thingName": "a", "cleanSession": false,
        "keepAliveDuration": 60, "connectedSince": NOW.millis(), "sessionExpiry": 3600
    });
    assert_eq!(plain, expected);
    let socket = aws
        .get("/connections/a?includeSocketInformation=true")
        .await
        .json();
    assert_eq!(
        (&socket["sourceIp"], &socket["sourcePort"]),
        (&json!("192.0.2.7"), &json!(4711))
    );
    assert_eq!(
        (&socket["targetIp"], &socket["targetPort"]),
        (&json!("198.51.100.1"), &json!(8883))
    );
    assert_aws_error(
        &aws.get("/connections/b").await,
        404,
        "ResourceNotFoundException",
    );
}

#[tokio::test]
async fn closed_connection_reports_time_and_reason() {
    let aws = Aws::open().await;
    aws.node.connect("a").await.lose_connection().await;
    let gone = aws.get("/connections/a").await.json();
    assert_eq!(gone["disconnectedSince"], NOW.millis());
    assert_eq!(gone["disconnectReason"], "CONNECTION_LOST");
    assert_eq!(gone.get("connectedSince"), None);
}

#[tokio::test]
async fn disconnect_applies_its_options() {
    let aws = Aws::open().await;
    let mut wills = aws.node.subscribe("watcher", &["wills/#"]).await;
    let client = aws.node.connect("a/ü").await;
    let uri = "/connections/a%2F%C3%BC?cleanSession=TRUE&preventWillMessage=true";
    assert_eq!(aws.delete(uri).await.status, 200);
    client.closed().await;
    assert!(!aws.node.has_session("a/ü"));
    aws.node.connect("b").await.lose_connection().await;
    assert_eq!(wills.message().await.topic, "wills/b", "the first will");
    assert_aws_error(&aws.delete(uri).await, 404, "ResourceNotFoundException");
}

#[tokio::test]
async fn subscriptions_are_listed_in_pages() {
    let aws = Aws::open().await;
    let filters = ["a/#", "b/+", "c"];
    aws.node.subscribe("a", &filters).await;
    let first = aws
        .get("/connections/a/subscriptions?maxResults=2")
        .await
        .json();
    assert_eq!(
        first["subscriptions"][0],
        json!({"topicFilter": "a/#", "qos": 1})
    );
    let token = first["nextToken"].as_str().expect("more");
    let second = aws
        .get(&format!("/connections/a/subscriptions?nextToken={token}"))
        .await
        .json();
    assert_eq!(
        second,
        json!({"subscriptions": [{"topicFilter": "c", "qos": 1}]})
    );
    assert_aws_error(
        &aws.get("/connections/b/subscriptions").await,
        404,
        "ResourceNotFoundException",
    );
}

#[tokio::test]
async fn a_direct_message_goes_to_one_client() {
    let aws = Aws::open().await;
    let mut client = aws.node.connect("a").await;
    let sent = aws
        .post(
            "/connections/a/messages?topic=x%2Fy&contentType=t",
            &[],
            "1",
        )
        .await;
    assert_eq!(sent.status, 200);
    assert_eq!(client.message().await.topic, "x/y");
    assert_aws_error(
        &aws.post("/connections/b/messages?topic=x", &[], "").await,
        404,
        "ResourceNotFoundException",
    );
    assert_aws_error(
        &aws.post("/connections/a/messages", &[], "").await,
        400,
        "InvalidRequestException",
    );
    assert_aws_error(
        &aws.post("/connections/a/messages?topic=%23", &[], "").await,
        400,
        "InvalidRequestException",
    );
}

#[tokio::test]
async fn unsupported_confirmation_is_rejected() {
    let aws = Aws::open().await;
    let mut client = aws.node.connect("a").await;
    let uri = "/connections/a/messages?topic=x&confirmation=true&timeout=2";
    let message = assert_aws_error(
        &aws.post(uri, &[], "").await,
        400,
        "InvalidRequestException",
    );
    assert_eq!(message, "confirmation is not supported by this server");
    aws.post("/connections/a/messages?topic=first", &[], "")
        .await;
    assert_eq!(client.message().await.topic, "first");
}
