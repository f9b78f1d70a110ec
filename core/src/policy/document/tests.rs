use super::*;

fn document(statement: &str) -> String {
    format!(r#"{{"Version":"2012-10-17","Statement":{statement}}}"#)
}

fn parse_error(text: &str) -> String {
    let refused = parse(text, Subject::Device).map(drop);
    refused.expect_err(text).to_string()
}

/// A statement with these values of Effect, Action and Resource, as JSON.
fn statement(effect: &str, action: &str, resource: &str) -> String {
    document(&format!(
        r#"{{"Effect":"{effect}","Action":{action},"Resource":{resource}}}"#
    ))
}

/// Invalid documents and a substring of each error.
const DOCUMENTS: &[(&str, &str)] = &[
    ("{}", "the policy: Version is missing"),
    (r#"{"Version":"2012-10-17"}"#, "Statement is missing"),
    (
        r#"{"Version":"2008-10-17","Statement":[]}"#,
        r#"Version "2008-10-17": write"#,
    ),
    (
        r#"{"version":"2012-10-17","Statement":[]}"#,
        "unknown element version; expected one of Version",
    ),
    (
        r#"{"Version":"2012-10-17","Statement":7}"#,
        "statement 1: the statement 7",
    ),
    ("[]", "must be an object"),
    ("", "not JSON"),
    ("{ // mine\n}", "no comments"),
];

/// Invalid statements and a substring of each error.
const STATEMENTS: &[(&str, &str)] = &[
    (
        r#"{"Effect":"Deny","Action":"*","Resources":"*"}"#,
        "unknown element Resources; expected one of",
    ),
    (
        r#"{"Effect":"deny","Action":"*","Resource":"*"}"#,
        r#"Effect "deny": write "Allow" or"#,
    ),
    (r#"{"Action":"*","Resource":"*"}"#, "Effect is missing"),
    (
        r#"{"Effect":"Allow","Effect":"Deny","Action":"*","Resource":"*"}"#,
        "`Effect` occurs twice",
    ),
    (
        r#"{"Effect":"Allow","NotAction":"*","Resource":"*"}"#,
        "NotAction is not supported",
    ),
    (
        r#"{"Effect":"Allow","Action":"*","Resource":"*","NotResource":"*"}"#,
        "Resource together with NotResource is not supported",
    ),
    (
        r#"{"Effect":"Allow","Action":"iot:Publish","NotResource":"topic/secret/#"}"#,
        "NotResource topic/secret/#: a topic cannot contain",
    ),
    (
        r#"{"Effect":"Deny","Action":"iot:Publish","NotResource":"topic/*"}"#,
        "NotResource excludes all",
    ),
    (
        r#"{"Effect":"Allow","Action":[1],"Resource":"*"}"#,
        "Action 1: must be a string",
    ),
    (
        r#"[{"Effect":"Allow","Action":"*","Resource":"*"},{"Effect":"Deny","Action":"*"}]"#,
        "statement 2: Resource is missing",
    ),
];

#[test]
fn an_element_that_is_wrong_is_named() {
    for (text, part) in DOCUMENTS {
        let error = parse_error(text);
        assert!(error.contains(part), "{text}: {error}");
    }
    for (text, part) in STATEMENTS {
        let error = parse_error(&document(text));
        assert!(error.contains(part), "{text}: {error}");
    }
}

/// The action and resource of an ineffective `Deny`, and a substring of its error.
const INEFFECTIVE_DENIES: &[(&str, &str, &str)] = &[
    (r#""iot:Publish""#, "[]", "Resource []: an empty list"),
    ("[]", r#""*""#, "Action []: an empty list"),
    (r#""iot:Write""#, r#""*""#, "no such action to deny"),
    (r#""iot:Publishh""#, r#""*""#, "did you mean iot:Publish?"),
    (
        r#""greengrass:Discover""#,
        r#""*""#,
        "no such action to deny",
    ),
    (r#""Publish""#, r#""*""#, "SERVICE:NAME"),
    (
        r#""iot:Publish""#,
        r#""arn:aws:iott:r:1:topic/a""#,
        "no service `iott`",
    ),
    (
        r#""iot:Publish""#,
        r#""arn:aws:IoT:r:1:topic/a""#,
        "no service `IoT`",
    ),
    (
        r#""iot:Publish""#,
        r#""arn:awss:iot:r:1:topic/a""#,
        "no partition `awss`",
    ),
    (
        r#""iot:Publish""#,
        r#""arn:aws:sns:r:1:topic/a""#,
        "no such resource to deny",
    ),
    (
        r#""iot:Publish""#,
        r#""arn:aws:iot:r:1:topics/a""#,
        "unknown resource type",
    ),
    (r#""iot:Publish""#, r#""Topic/a""#, "unknown resource type"),
    (r#""iot:Publish""#, r#""topic""#, "`kind/name`"),
    (
        r#""iot:Publish""#,
        r#""arn:aws:iot:topic/a""#,
        "`kind/name`",
    ),
    (r#""iot:Publish""#, r#""topic/${a""#, "not closed"),
    (
        r#""iot:Publish""#,
        r#""topic/${aws:username}""#,
        "${aws:username} never has a value",
    ),
    (
        r#""iot:Publish""#,
        r#""topic/${iot:Connection.Thing.Attribute[a]}""#,
        "never has a value",
    ),
    (
        r#""iot:Publish""#,
        r#""topic/secret/#""#,
        "the wildcards are * and ?",
    ),
    (
        r#""iot:Subscribe""#,
        r#""topic/secret""#,
        "applies to topicfilter/",
    ),
    (
        r#"["iot:Publish","iot:Subscribe"]"#,
        r#""topic/secret""#,
        "Action iot:Subscribe",
    ),
    (
        r#""iot:Publish""#,
        r#"["topic/a","topicfilter/a"]"#,
        "Resource topicfilter/a",
    ),
    (
        r#""iot:Receive""#,
        r#""topic/$share/g/a""#,
        "remove `$share/GROUP/`",
    ),
    (
        r#""iot:ListRetainedMessages""#,
        r#""topic/*""#,
        "the Resource `*`",
    ),
    (
        r#""iot:GetThingShadow""#,
        r#""thing/a b""#,
        "can match that",
    ),
];

#[test]
fn a_deny_that_could_deny_nothing_is_refused() {
    for (action, resource, part) in INEFFECTIVE_DENIES {
        let error = parse_error(&statement("Deny", action, resource));
        assert!(error.contains(part), "{action} {resource}: {error}");
        assert!(error.starts_with("statement 1: "), "{error}");
    }
}

#[test]
fn an_allow_may_contain_aws_only_entries() {
    for (action, resource) in [
        (
            r#"["iot:Connect","iot:Publish"]"#,
            r#"["client/*","topic/a","topic/b/#"]"#,
        ),
        (
            r#""iot:AssumeRoleWithCertificate""#,
            r#""arn:aws:iot:r:1:rolealias/x""#,
        ),
        (r#""greengrass:Discover""#, r#""arn:aws:iot:r:1:thing/x""#),
        (r#"["greengrass:*","iot:*"]"#, r#""*""#),
        (r#""iotjobsdata:UpdateJobExecution""#, r#""thing/x""#),
        (r#""iot:DescribeJobExecution""#, r#""topic/$aws/things/x""#),
        (
            r#""iot:Publish""#,
            r#""arn:aws:iot:[AWS_REGION]:[AWS_ACCOUNT_ID]:topic/a""#,
        ),
    ] {
        let text = statement("Allow", action, resource);
        parse(&text, Subject::Device).expect(&text);
    }
    for (action, resource, part) in [
        (
            r#""iot:Publish""#,
            r#""topicfilter/a""#,
            "applies to topic/",
        ),
        (r#""iot:Publish""#, r#""topics/a""#, "resource type"),
        (r#""iot:Receivee""#, r#""*""#, "did you mean iot:Receive?"),
    ] {
        let error = parse_error(&statement("Allow", action, resource));
        assert!(error.contains(part), "{action} {resource}: {error}");
    }
}

#[test]
fn apps_have_no_thing() {
    let text = statement(
        "Allow",
        r#""iot:Publish""#,
        r#""topic/${iot:Connection.Thing.ThingName}""#,
    );
    parse(&text, Subject::Device).expect("devices have a thing name");
    let error = parse(&text, Subject::App)
        .map(drop)
        .expect_err("apps have not")
        .to_string();
    assert!(error.contains("variables: ${iot:ClientId}"), "{error}");
}

#[test]
fn an_oversized_policy_is_rejected() {
    let long = " ".repeat(POLICY_BYTES_MAX + 1);
    assert!(matches!(
        parse(&long, Subject::App),
        Err(PolicyError::TooLong)
    ));
    let many = vec![r#""topic/a""#; 700].join(",");
    let many = statement("Allow", r#""*""#, &format!("[{many}]"));
    assert!(matches!(
        parse(&many, Subject::App),
        Err(PolicyError::TooManyPatterns)
    ));
}
