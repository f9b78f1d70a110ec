//! Tests of authorization and of requests that the middleware rejects.

use super::*;

#[tokio::test]
async fn middleware_errors_use_the_aws_format() {
    let aws = Aws::open().await;
    assert_aws_error(&aws.get("/nothing").await, 404, "ResourceNotFoundException");
    let response = call(&aws.router, "PUT", SHADOW, &[], "").await;
    assert_aws_error(&response, 405, "MethodNotAllowedException");
    let body = "x".repeat(300 * 1024);
    assert_aws_error(
        &aws.post(SHADOW, &[], &body).await,
        413,
        "RequestEntityTooLargeException",
    );
}

#[tokio::test]
async fn a_device_may_use_its_own_shadows_only() {
    let aws = Aws::with(&Policy::device_default()).await;
    aws.post(SHADOW, &[], r#"{"state":{"reported":{"a":1}}}"#)
        .await;
    assert_eq!(aws.get(SHADOW).await.status, 200);
    // The response does not reveal whether the thing exists.
    let missing_error = assert_aws_error(
        &aws.get("/things/thing-2/shadow").await,
        403,
        "ForbiddenException",
    );
    aws.node.add_device("thing-2", "{}").await;
    let existing_error = assert_aws_error(
        &aws.get("/things/thing-2/shadow").await,
        403,
        "ForbiddenException",
    );
    assert_eq!(missing_error, existing_error);
    assert_aws_error(
        &aws.delete("/connections/thing-2").await,
        403,
        "ForbiddenException",
    );
    assert_aws_error(
        &aws.post("/topics/other", &[], "x").await,
        403,
        "ForbiddenException",
    );
}

#[tokio::test]
async fn an_empty_policy_denies_every_operation() {
    let aws = Aws::with(&Policy::deny_all()).await;
    for (method, uri) in [
        ("GET", SHADOW),
        ("POST", SHADOW),
        ("DELETE", SHADOW),
        ("GET", "/api/things/shadow/ListNamedShadowsForThing/thing-1"),
        ("POST", "/topics/a"),
        ("GET", "/retainedMessage/a"),
        ("GET", "/retainedMessage"),
        ("GET", "/connections/a"),
        ("DELETE", "/connections/a"),
        ("GET", "/connections/a/subscriptions"),
        ("POST", "/connections/a/messages?topic=b"),
    ] {
        let response = call(&aws.router, method, uri, &[], "").await;
        assert_aws_error(&response, 403, "ForbiddenException");
    }
}

#[tokio::test]
async fn client_certificate_is_required() {
    let node = TestNode::new().await;
    let router = aws_router(Arc::clone(&node.services), None, &Limits::default());
    assert_aws_error(
        &call(&router, "GET", SHADOW, &[], "").await,
        403,
        "ForbiddenException",
    );
}

#[tokio::test]
async fn publishing_to_server_topics_is_forbidden() {
    let aws = Aws::open().await;
    for topic in [
        "$aws%2Fevents%2Fx",
        "$SYS%2Fx",
        "$aws%2Fthings%2Fa%2Fshadow%2Fget%2Faccepted",
    ] {
        let response = aws.post(&format!("/topics/{topic}"), &[], "").await;
        assert_aws_error(&response, 403, "ForbiddenException");
    }
    aws.node.connect("a").await;
    let response = aws
        .post("/connections/a/messages?topic=$SYS%2Fx", &[], "")
        .await;
    assert_aws_error(&response, 403, "ForbiddenException");
}
