//! Converts a policy from AWS, which accepts entries that match nothing, into one that the parser accepts.

use serde_json::{Map, Value};

use super::{
    compiled::Policy,
    document::{self, PolicyError, PolicyLocation, Subject, VERSION},
    resource,
};
use crate::json::{self, Json, JsonLimits};

const DOMAIN_NAME: &str = "iot:DomainName";
const SECURE_TRANSPORT: &str = "aws:SecureTransport";
/// Starts the text that stands for a computed part of a template's policy.
pub(crate) const PLACEHOLDER: &str = "_PARAMETER_";

/// The region and account in which a policy applied.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArnScope<'a> {
    pub region: &'a str,
    /// `None` for another Umbel, which accepts any region and account.
    pub account: Option<&'a str>,
}

#[derive(Clone, Debug)]
pub struct ImportedPolicy {
    /// Compact JSON.
    pub document: String,
    pub policy: Policy,
    /// One for each removed part, with its location in the original document.
    pub warnings: Vec<String>,
    /// Removed parts that could have an effect.
    pub problems: Vec<String>,
}

/// Removes the parts of an AWS policy that have no effect. Fails if an unsupported part could have one.
pub fn import(text: &str, source: ArnScope<'_>) -> Result<ImportedPolicy, PolicyError> {
    let cleaned = clean(text, source)?;
    let document = cleaned.document.to_string();
    let policy = Policy::parse(&document)?;
    Ok(ImportedPolicy {
        document,
        policy,
        warnings: cleaned.warnings,
        problems: cleaned.problems,
    })
}

/// Like [`ImportedPolicy`], for a document that may have computed parts.
#[derive(Clone, Debug)]
pub struct CleanedDocument {
    pub document: Value,
    pub warnings: Vec<String>,
    pub problems: Vec<String>,
}

pub(crate) fn clean(text: &str, source: ArnScope<'_>) -> Result<CleanedDocument, PolicyError> {
    let mut document = Value::from(read(text)?);
    let mut warnings = Vec::new();
    let mut problems = Vec::new();

    // The earlier version, which is the default, only lacks variables.
    if let Some(fields) = document.as_object_mut()
        && fields
            .get("Version")
            .is_none_or(|version| version == "2008-10-17")
        && !text.contains("${")
    {
        fields.insert("Version".to_owned(), VERSION.into());
    }

    if let Some(statements) = document.get_mut("Statement") {
        let mut retained_statements = Vec::new();
        for (index, mut statement) in entries(statements).into_iter().enumerate() {
            let location = PolicyLocation::Statement(index + 1);
            let findings = if only_allows_connect(&statement) {
                &mut warnings
            } else {
                &mut problems
            };
            if remove_domain_condition(&mut statement, location, findings)
                && remove_transport_condition(&mut statement, location, &mut warnings)
                && remove_foreign_arns(&mut statement, source, location, &mut warnings)
                && remove_ineffective(&mut statement, location, &mut warnings)?
            {
                retained_statements.push(statement);
            }
        }
        if !warnings.is_empty() || !problems.is_empty() {
            *statements = retained_statements.into();
        }
    }

    Ok(CleanedDocument {
        document,
        warnings,
        problems,
    })
}

/// Rejects a restriction that matches nothing, whatever replaces its placeholders.
pub(crate) fn check_restrictions(document: &Value) -> Result<(), PolicyError> {
    let statements = document.get("Statement").map_or_default(entries);
    for (index, mut statement) in statements.into_iter().enumerate() {
        if !restricts(&statement) {
            continue;
        }
        let location = PolicyLocation::Statement(index + 1);
        let original = read(&statement.to_string())?;
        let mut removal_warnings = Vec::new();
        remove_ineffective(&mut statement, location, &mut removal_warnings)?;
        if !removal_warnings.is_empty() {
            document::statement(&original, location, Subject::Device)?;
        }
    }
    Ok(())
}

fn restricts(statement: &Value) -> bool {
    !is_allow(statement) || statement.get("NotResource").is_some()
}

/// Whether a placeholder hides an action or the type of a resource.
fn has_computed_type(statement: &Value) -> bool {
    let is_computed = |entry: &str| {
        let head = entry.split('/').next().unwrap_or_default();
        let kind = head
            .strip_prefix("arn:aws:iot:")
            .and_then(|rest| rest.splitn(3, ':').nth(2));
        kind.unwrap_or(head).contains(PLACEHOLDER)
    };
    ["Action", "Resource", "NotResource"]
        .into_iter()
        .filter_map(|element| statement.get(element))
        .flat_map(entries)
        .any(|entry| entry.as_str().is_some_and(is_computed))
}

/// Removes the `Allow` entries that match nothing. Returns `None` unless the result is valid and allows something.
pub(crate) fn without_ineffective_allows(text: &str) -> Option<String> {
    let mut document = Value::from(read(text).ok()?);
    let statements = document.get_mut("Statement")?;
    let mut retained_statements = Vec::new();
    for (index, mut statement) in entries(statements).into_iter().enumerate() {
        let location = PolicyLocation::Statement(index + 1);
        if restricts(&statement)
            || remove_ineffective(&mut statement, location, &mut Vec::new()).ok()?
        {
            retained_statements.push(statement);
        }
    }

    let has_allow = retained_statements.iter().any(is_allow);
    *statements = retained_statements.into();
    let document = document.to_string();
    (has_allow && Policy::parse(&document).is_ok()).then_some(document)
}

fn is_allow(statement: &Value) -> bool {
    statement
        .get("Effect")
        .is_some_and(|effect| effect == "Allow")
}

fn only_allows_connect(statement: &Value) -> bool {
    is_allow(statement)
        && statement.get("Action").is_some_and(|actions| {
            entries(actions)
                .iter()
                .all(|action| action == "iot:Connect")
        })
}

fn read(text: &str) -> Result<Json, PolicyError> {
    json::read(text.as_bytes(), &JsonLimits::default()).map_err(PolicyError::Json)
}

fn entries(value: &Value) -> Vec<Value> {
    value
        .as_array()
        .cloned()
        .unwrap_or_else(|| vec![value.clone()])
}

/// The client chooses the domain name, so the result has the permissions of a client that chooses the permitted one.
/// Returns whether the statement remains.
fn remove_domain_condition(
    statement: &mut Value,
    location: PolicyLocation,
    warnings: &mut Vec<String>,
) -> bool {
    let is_deny = statement
        .get("Effect")
        .is_some_and(|effect| effect == "Deny");
    let Some(operators) = statement
        .get_mut("Condition")
        .and_then(Value::as_object_mut)
    else {
        return true;
    };

    let mut is_changed = false;
    for keys in operators.values_mut().filter_map(Value::as_object_mut) {
        is_changed |= keys.remove(DOMAIN_NAME).is_some();
    }
    if !is_changed {
        return true;
    }

    operators.retain(|_, keys| !keys.as_object().is_some_and(Map::is_empty));
    let removed_part = if is_deny { "Deny" } else { "condition" };
    warnings.push(format!("{location}: the {removed_part} on {DOMAIN_NAME} is removed, so the client can use any host name of Umbel"));
    !is_deny
}

/// Evaluates the condition for a client with TLS, which AWS requires. Returns whether the statement remains.
fn remove_transport_condition(
    statement: &mut Value,
    location: PolicyLocation,
    warnings: &mut Vec<String>,
) -> bool {
    let Some(operators) = statement
        .get_mut("Condition")
        .and_then(Value::as_object_mut)
    else {
        return true;
    };

    for operator in ["Bool", "BoolIfExists"] {
        let Some(keys) = operators.get_mut(operator).and_then(Value::as_object_mut) else {
            continue;
        };
        let values = keys.get(SECURE_TRANSPORT).map_or_default(entries);
        let values: Option<Vec<bool>> = values.iter().map(read_bool).collect();
        let Some(values) = values.filter(|values| !values.is_empty()) else {
            continue;
        };

        warnings.push(format!("{location}: {SECURE_TRANSPORT} is assumed to be true, so the policy does not restrict a listener without TLS"));
        if !values.contains(&true) {
            return false;
        }
        keys.remove(SECURE_TRANSPORT);
        if keys.is_empty() {
            operators.remove(operator);
        }
    }
    true
}

fn read_bool(value: &Value) -> Option<bool> {
    match value.as_str() {
        Some(text) => text.to_ascii_lowercase().parse().ok(),
        None => value.as_bool(),
    }
}

/// Umbel ignores the region and account of an ARN, so a foreign one would take effect. Returns whether the statement remains.
fn remove_foreign_arns(
    statement: &mut Value,
    source: ArnScope<'_>,
    location: PolicyLocation,
    warnings: &mut Vec<String>,
) -> bool {
    let Some(fields) = statement.as_object_mut() else {
        return true;
    };

    for element in ["Resource", "NotResource"] {
        let arns = fields.get(element).map_or_default(entries);
        let (foreign_arns, remaining): (Vec<Value>, Vec<Value>) = arns
            .into_iter()
            .partition(|entry| entry.as_str().is_some_and(|arn| is_foreign(arn, source)));
        for arn in &foreign_arns {
            warnings.push(format!(
                "{location}: {arn} is removed, because another region or account has no effect"
            ));
        }
        if !foreign_arns.is_empty() && !replace_entries(fields, element, remaining) {
            return false;
        }
    }
    true
}

fn is_foreign(arn: &str, source: ArnScope<'_>) -> bool {
    let Some(own_account) = source.account else {
        return false;
    };
    let fields: Vec<&str> = arn.split(':').collect();
    let ["arn", _, "iot", region, account, ..] = *fields.as_slice() else {
        return false;
    };

    let is_mismatch = |pattern: &str, actual: &str| {
        !pattern.is_empty()
            && !pattern.contains(PLACEHOLDER)
            && !pattern.contains(['/', '$'])
            && !resource::matches(pattern, actual)
    };
    !region.contains(['/', '$'])
        && (is_mismatch(region, source.region)
            || fields.len() > 5 && is_mismatch(account, own_account))
}

/// Returns whether the statement can still match.
fn replace_entries(fields: &mut Map<String, Value>, element: &str, remaining: Vec<Value>) -> bool {
    if !remaining.is_empty() {
        fields.insert(element.to_owned(), remaining.into());
    } else if element == "NotResource" {
        fields.remove(element);
        fields.insert("Resource".to_owned(), "*".into());
    } else {
        return false;
    }
    true
}

/// Returns whether the statement remains. Each round removes an entry or returns.
fn remove_ineffective(
    statement: &mut Value,
    location: PolicyLocation,
    warnings: &mut Vec<String>,
) -> Result<bool, PolicyError> {
    if has_computed_type(statement) {
        return Ok(true);
    }
    // The real value of a placeholder may be valid.
    let is_computed = statement.to_string().contains(PLACEHOLDER);
    let reject = |error: PolicyError| if is_computed { Ok(true) } else { Err(error) };
    let only_grants = !restricts(statement);

    while let Err(error) =
        document::statement(&read(&statement.to_string())?, location, Subject::Device)
    {
        let (PolicyError::Value { element, value, .. }, Some(fields)) =
            (&error, statement.as_object_mut())
        else {
            return reject(error);
        };

        let mut remaining = fields.get(*element).map_or_default(entries);
        let position = remaining
            .iter()
            .position(|entry| entry.as_str() == Some(value.as_str()));
        // An unknown variable has no value in Umbel, so it grants nothing.
        let is_idle_grant = only_grants
            && *element == "Resource"
            && value.contains("${")
            && !value.contains(PLACEHOLDER);
        let Some(position) = position.filter(|_| is_idle_grant || is_ineffective(element, value))
        else {
            return reject(error);
        };

        warnings.push(format!("{error} (removed, because it has no effect)"));
        remaining.remove(position);
        if !replace_entries(fields, element, remaining) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether an entry that the parser rejects certainly matches nothing. AWS may know a variable that Umbel lacks, and a
/// wildcard may replace the missing fields of an ARN.
fn is_ineffective(element: &str, entry: &str) -> bool {
    let head = entry.split('/').next().unwrap_or_default();
    let is_uncertain = entry.contains("${") || head.contains('*') && head.matches(':').count() < 5;
    match element {
        "Action" => true,
        "Resource" | "NotResource" => {
            !is_uncertain || resource::read(entry, Subject::Device).is_ok()
        },
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn policy_text(statements: &Value) -> String {
        json!({"Version": VERSION, "Statement": statements}).to_string()
    }

    #[test]
    fn only_the_ineffective_parts_are_removed() {
        let domain = json!({"StringEquals": {"iot:DomainName": "iot.example.com"}});
        let source = policy_text(&json!([
            {"Effect": "Allow", "Action": "iot:Subscribe", "Resource": "topic/a"},
            {"Effect": "Deny", "Action": ["iot:Publish", "iot:Subscribe"], "Resource": ["topic/a", "topic/${iot:ClientId}/#"]},
            {"Effect": "Allow", "Action": "iot:Receive", "NotResource": "topic/b/#"},
            {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*", "Condition": domain},
            {"Effect": "Deny", "Action": "iot:Connect", "Resource": "*", "Condition": domain},
        ]));
        assert!(Policy::parse(&source).is_err());

        let imported = import(&source, ArnScope::default()).unwrap();
        let stored: Value = serde_json::from_str(&imported.document).unwrap();
        assert_eq!(
            stored["Statement"],
            json!([
                {"Effect": "Deny", "Action": ["iot:Publish"], "Resource": ["topic/a"]},
                {"Effect": "Allow", "Action": "iot:Receive", "Resource": "*"},
                {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*", "Condition": {}},
            ])
        );
        assert_eq!(imported.warnings.len(), 5, "{:?}", imported.warnings);
        assert!(imported.problems[0].starts_with("statement 5: the Deny"));
        assert!(imported.warnings[3].starts_with("statement 3: NotResource"));
        assert!(imported.policy.can_connect(None));
    }

    #[test]
    fn an_allow_with_an_unknown_variable_is_a_warning() {
        for variable in ["iot:Thing.ThingName", "cognito-identity.amazonaws.com:sub"] {
            let resources = json!([format!("client/${{{variable}}}"), "client/a"]);
            let statement =
                json!({"Effect": "Allow", "Action": "iot:Connect", "Resource": resources});
            let imported = import(&policy_text(&json!([statement])), ArnScope::default()).unwrap();
            assert!(imported.warnings[0].contains(variable));
            assert!(imported.problems.is_empty());
            assert!(imported.document.contains(r#"["client/a"]"#));
        }
    }

    #[test]
    fn a_part_that_could_have_an_effect_is_an_error() {
        for statement in [
            json!({"Effect": "Deny", "Action": "iot:Publish", "Resource": "topic/${iot:Unknown}"}),
            json!({"Effect": "Deny", "Action": "iot:Publish", "Resource": "arn:aws:iot:*:topic/a"}),
            json!({"Effect": "Allow", "Action": "iot:Publish", "NotResource": "topic/${iot:Unknown}"}),
            json!({"Effect": "Deny", "NotAction": "iot:Publish", "Resource": "*"}),
            json!({"Effect": "deny", "Action": "*", "Resource": "*"}),
            json!({"Effect": "Deny", "Action": [7], "Resource": "*"}),
        ] {
            assert!(
                import(&policy_text(&statement), ArnScope::default()).is_err(),
                "{statement}"
            );
        }
    }

    #[test]
    fn a_computed_document_loses_an_ineffective_allow_but_no_deny() {
        let connect = json!({"Effect": "Allow", "Action": "iot:Connect", "Resource": "*"});
        for effect in ["Allow", "Deny"] {
            let idle = json!({"Effect": effect, "Action": "iot:Subscribe", "Resource": "topic/a"});
            let expected = (effect == "Allow").then(|| policy_text(&json!([connect])));
            let parse = |text: String| serde_json::from_str::<Value>(&text).unwrap();
            let result = without_ineffective_allows(&policy_text(&json!([connect, idle])));
            assert_eq!(result.map(parse), expected.map(parse));
        }
    }

    #[test]
    fn an_arn_of_another_region_or_account_has_no_effect() {
        let source = ArnScope {
            region: "us-east-1",
            account: Some("1"),
        };
        for (suffix, applies) in [
            ("us-east-1:1:client/*", true),
            ("us-*:*:client/*", true),
            ("us-east-1:2:client/*", false),
            ("eu-west-1:1:client/*", false),
            ("eu-*:*", false),
        ] {
            let arn = format!("arn:aws:iot:{suffix}");
            let text = policy_text(&json!([
                {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*"},
                {"Effect": "Deny", "Action": "iot:Connect", "Resource": arn},
            ]));
            let imported = import(&text, source).unwrap();
            assert_eq!(imported.policy.can_connect(None), !applies, "{arn}");
            assert_eq!(imported.warnings.is_empty(), applies, "{arn}");
            assert!(!is_foreign(&arn, ArnScope::default()));
        }
    }

    #[test]
    fn a_transport_condition_is_evaluated_for_tls() {
        for (effect, value, remaining) in [
            ("Allow", json!("true"), 1),
            ("Allow", json!(false), 0),
            ("Deny", json!(["false"]), 0),
            ("Deny", json!(true), 1),
        ] {
            let condition = json!({"Bool": {"aws:SecureTransport": value}});
            let text = policy_text(&json!([
                {"Effect": effect, "Action": "iot:Connect", "Resource": "*", "Condition": condition},
            ]));
            let imported = import(&text, ArnScope::default()).unwrap();
            assert_eq!(imported.policy.statements().len(), remaining, "{text}");
            assert_eq!(imported.warnings.len(), 1, "{text}");
        }
    }
}
