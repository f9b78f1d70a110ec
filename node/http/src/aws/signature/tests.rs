use super::*;
use axum::http::Request;

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
const DAY: &str = "20150830T123600Z";
const NOW: &str = "2015-08-30T12:36:00Z";

/// A request, signed with AWS's example credentials.
struct Signed<'a> {
    method: &'a str,
    uri: &'a str,
    headers: &'a [(&'a str, &'a str)],
    scope: &'a str,
    names: &'a str,
    signature: &'a str,
}

impl Signed<'_> {
    fn parts(&self) -> Parts {
        let said = format!(
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/{}/aws4_request, SignedHeaders={}, Signature={}",
            self.scope, self.names, self.signature
        );
        let mut request = Request::builder().method(self.method).uri(self.uri);
        for (name, value) in self.headers {
            request = request.header(*name, *value);
        }
        let request = request
            .header("x-amz-date", DAY)
            .header("authorization", said);
        request.body(()).unwrap().into_parts().0
    }

    #[track_caller]
    fn is_good(&self, body: &[u8]) {
        let parts = self.parts();
        let signature = Signature::read(&parts.headers).unwrap().unwrap();
        signature
            .check(&parts, Timestamp::parse(NOW).unwrap())
            .unwrap();
        assert_eq!(signature.access_key, "AKIDEXAMPLE");
        assert!(signature.is_by(SECRET, &parts, body), "{}", self.uri);
        assert!(!signature.is_by("another", &parts, body));
        assert!(!signature.is_by(SECRET, &parts, b"another body"));
    }
}

/// Of AWS's test suite for version 4, and of its manual.
#[test]
fn what_aws_published_is_signed_by_its_key() {
    let host = [("host", "example.amazonaws.com")];
    let of_suite = |method, uri, signature| Signed {
        method,
        uri,
        headers: &host,
        scope: "us-east-1/service",
        names: "host;x-amz-date",
        signature,
    };
    for (method, uri, signature) in [
        (
            "GET",
            "/",
            "5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31",
        ),
        (
            "GET",
            "/?Param2=value2&Param1=value1",
            "b97d918cfa904a5beff61c982a1b6f458b799221646efd99d3219ec94cdf2500",
        ),
        (
            "POST",
            "/",
            "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b",
        ),
    ] {
        of_suite(method, uri, signature).is_good(b"");
    }
    Signed {
        method: "GET",
        uri: "/?Action=ListUsers&Version=2010-05-08",
        headers: &[
            ("host", "iam.amazonaws.com"),
            (
                "content-type",
                "application/x-www-form-urlencoded; charset=utf-8",
            ),
        ],
        scope: "us-east-1/iam",
        names: "content-type;host;x-amz-date",
        signature: "5d672d79c15b13162d9279b0855cfba6789a8edb4c82c400e06b5924a6f2b5d7",
    }
    .is_good(b"");
}

/// Made with botocore: an encoded path is encoded once more, parameters are sorted, and blanks in headers count once.
const OF_BOTOCORE: Signed<'_> = Signed {
    method: "PUT",
    uri: "/things/lamp%3A1/principals?b=x%20y&a=%2F&b=a",
    headers: &[
        ("host", "localhost:8443"),
        (
            "x-amzn-principal",
            "arn:aws:iot:eu-central-1:000000000000:cert/ab  cd ",
        ),
        ("content-type", "application/json"),
        ("x-amz-security-token", "TOKEN"),
        ("x-amzn-trace-id", "added on the way"),
    ],
    scope: "eu-central-1/iot",
    names: "content-type;host;x-amz-date;x-amz-security-token;x-amzn-principal",
    signature: "42dd016363163c46cc0420d9775ebdab3c481553452bd54ea437e3d98e48f703",
};

#[test]
fn a_request_of_botocore_is_signed_by_its_key() {
    OF_BOTOCORE.is_good(br#"{"a":1}"#);
}

fn complaint(request: &Parts, now: &str) -> String {
    let now = Timestamp::parse(now).unwrap();
    let checked = Signature::read(&request.headers)
        .and_then(|signature| signature.unwrap().check(request, now));
    checked.unwrap_err().0
}

#[test]
fn a_signature_of_another_time_or_of_too_little_counts_for_nothing() {
    let request = OF_BOTOCORE.parts();
    for (now, is_good) in [
        ("2015-08-30T12:41:00Z", true),
        ("2015-08-30T12:31:00Z", true),
        ("2015-08-30T12:41:01Z", false),
        ("2015-08-30T12:30:59Z", false),
    ] {
        let signature = Signature::read(&request.headers).unwrap().unwrap();
        let checked = signature.check(&request, Timestamp::parse(now).unwrap());
        assert_eq!(checked.is_ok(), is_good, "{now}");
    }
    assert!(complaint(&request, "2015-08-30T13:00:00Z").starts_with("Signature expired"));
    let without = |names| {
        Signed {
            names,
            ..OF_BOTOCORE
        }
        .parts()
    };
    let of = |names| complaint(&without(names), NOW);
    assert!(of("x-amz-date").contains("`host` must be signed"));
    assert!(of("host;x-amz-date").contains("must be signed"));
    let mut odd = OF_BOTOCORE.parts();
    odd.headers
        .insert("x-amz-date", "20150831T000000Z".parse().unwrap());
    assert!(complaint(&odd, NOW).contains("different date"));
    odd.headers.remove("x-amz-date");
    assert!(complaint(&odd, NOW).contains("X-Amz-Date"));
    odd.headers
        .insert("authorization", "Bearer umbel_pat_x".parse().unwrap());
    assert!(Signature::read(&odd.headers).unwrap().is_none());
    odd.headers.insert(
        "authorization",
        "AWS4-HMAC-SHA256 Credential=a/b".parse().unwrap(),
    );
    assert!(Signature::read(&odd.headers).is_err());
}

#[test]
fn a_body_that_is_not_signed_is_refused() {
    let headers = [
        OF_BOTOCORE.headers,
        &[("x-amz-content-sha256", "UNSIGNED-PAYLOAD")],
    ]
    .concat();
    let names =
        "content-type;host;x-amz-content-sha256;x-amz-date;x-amz-security-token;x-amzn-principal";
    let request = Signed {
        headers: &headers,
        names,
        ..OF_BOTOCORE
    }
    .parts();
    assert_eq!(complaint(&request, NOW), "the body must be signed");
}
