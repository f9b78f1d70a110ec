//! Tests of the AWS data plane, with requests as boto3 sends them.

mod connections;
mod messages;
mod rejections;
mod shadows;

use std::sync::Arc;

use axum::Router;
use serde_json::{Value, json};
use umbel_actors::Refused;
use umbel_core::{
    message::{Properties, Qos},
    policy::Policy,
};
use umbel_http::{Limits, aws_router};

use crate::{
    node::{NOW, TestNode},
    support::{TestResponse, aws_as, call},
};

struct Aws {
    node: TestNode,
    router: Router,
}

impl Aws {
    async fn open() -> Self {
        Self::with(&Policy::open()).await
    }

    async fn with(policy: &Policy) -> Self {
        let node = TestNode::with_policy(policy.clone()).await;
        let router = aws_as("thing-1", &node);
        Self { node, router }
    }

    async fn get(&self, uri: &str) -> TestResponse {
        call(&self.router, "GET", uri, &[], "").await
    }

    async fn post(&self, uri: &str, headers: &[(&str, &str)], body: &str) -> TestResponse {
        call(&self.router, "POST", uri, headers, body.to_owned()).await
    }

    async fn delete(&self, uri: &str) -> TestResponse {
        call(&self.router, "DELETE", uri, &[], "").await
    }
}

#[track_caller]
fn assert_aws_error(response: &TestResponse, status: u16, exception: &str) -> String {
    assert_eq!(response.status, status, "{response:?}");
    assert_eq!(response.header("x-amzn-errortype"), exception);
    assert_eq!(response.header("content-type"), "application/json");
    let body = response.json();
    assert_eq!(body["traceId"], response.header("x-amzn-requestid"));
    body["message"].as_str().expect("a message").to_owned()
}

const SHADOW: &str = "/things/thing-1/shadow";
