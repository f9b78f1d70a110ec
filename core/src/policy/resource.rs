//! Parses the `Resource` of a statement: an ARN with any region and account, or just `kind/name`.

use super::{
    action::Kind,
    document::Subject,
    pattern::{NoValues, Pattern, Token, TokenError, residuals_after, tokens},
    variables::Variable,
};
use crate::spelling;

/// Resource kinds that only AWS `IoT` has. They match nothing, whereas a misspelled kind is an
/// error.
const AWS_ONLY_KINDS: [&str; 27] = [
    "authorizer/",
    "billinggroup/",
    "cacert/",
    "cert/",
    "certificateprovider/",
    "command/",
    "custommetric/",
    "destination/",
    "dimension/",
    "domainconfiguration/",
    "fleetmetric/",
    "index/",
    "job/",
    "jobtemplate/",
    "mitigationaction/",
    "otaupdate/",
    "package/",
    "policy/",
    "provisioningtemplate/",
    "rolealias/",
    "rule/",
    "scheduledaudit/",
    "securityprofile/",
    "stream/",
    "thinggroup/",
    "thingtype/",
    "tunnel/",
];

const FORMAT_HINT: &str = "write `arn:aws:iot:REGION:ACCOUNT:kind/name`, or `kind/name`";

/// A parsed resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    /// A validated pattern of the form `kind/name`.
    Local(Box<str>),
    /// A resource of another AWS service, or of a kind that Umbel does not have.
    Foreign,
}

impl Resource {
    pub(super) fn into_local(self) -> Option<Box<str>> {
        match self {
            Self::Local(pattern) => Some(pattern),
            Self::Foreign => None,
        }
    }
}

/// Parses a resource. The error suggests a correction.
pub(super) fn read(text: &str, subject: Subject) -> Result<Resource, String> {
    let resource_part = match text.strip_prefix("arn:") {
        Some(arn) => match arn_resource(arn)? {
            Some(resource_part) => resource_part,
            None => return Ok(Resource::Foreign),
        },
        None if text.contains(['/', '*']) => text,
        None => return Err(FORMAT_HINT.to_owned()),
    };

    let tokens = match tokens(resource_part) {
        Ok(tokens) => tokens,
        Err(TokenError::Unclosed) => return Err("a `${` is not closed".to_owned()),
        Err(TokenError::Variable(name)) => {
            return Err(Variable::parse_for(&name, subject)
                .err()
                .unwrap_or_default());
        },
    };
    for name in tokens.iter().filter_map(Token::variable) {
        Variable::check_substitution(name, subject)?;
    }

    let starts_with = |kind: &str| !residuals_after(&tokens, kind).is_empty();
    if Kind::ALL.iter().any(|kind| starts_with(kind.prefix())) {
        return Ok(Resource::Local(Box::from(resource_part)));
    }
    if AWS_ONLY_KINDS.into_iter().any(starts_with) {
        return Ok(Resource::Foreign);
    }
    let kind_prefixes: Vec<_> = Kind::ALL.iter().map(|kind| kind.prefix()).collect();
    Err(format!(
        "unknown resource type; expected one of {}",
        kind_prefixes.join(", ")
    ))
}

/// Returns the resource part of an ARN (given without `arn:`), or `None` for another service.
/// Region and account are ignored. A short ARN that ends in a star matches everything.
fn arn_resource(arn: &str) -> Result<Option<&str>, String> {
    let mut fields = arn.splitn(5, ':');
    let head: [Option<&str>; 4] = std::array::from_fn(|_| fields.next());
    if head
        .iter()
        .flatten()
        .any(|field| field.contains(['/', '$']))
    {
        return Err(FORMAT_HINT.to_owned());
    }

    let has_wildcard = |field: &str| field.contains(['*', '?']);
    let [partition, service, ..] = head;
    if let Some(partition) = partition
        && !has_wildcard(partition)
        && partition != "aws"
        && !partition.starts_with("aws-")
    {
        return Err(format!("there is no partition `{partition}`; write aws"));
    }
    match service {
        None | Some("iot") => {},
        Some(service) if has_wildcard(service) => {
            if !matches(service, "iot") {
                return Ok(None);
            }
        },
        Some(service) if spelling::edit_distance(&service.to_lowercase(), "iot") <= 1 => {
            return Err(format!("there is no service `{service}`; write iot"));
        },
        Some(_) => return Ok(None),
    }

    match fields.next() {
        Some(resource_part) => Ok(Some(resource_part)),
        None if arn.ends_with('*') => Ok(Some("*")),
        None => Err(FORMAT_HINT.to_owned()),
    }
}

/// Whether a pattern without variables matches a text.
pub fn matches(pattern: &str, text: &str) -> bool {
    let tokens = tokens(pattern).unwrap_or_default();
    Pattern::new(&tokens, |_| u16::MAX).matches(text, &NoValues)
}

/// Whether any name of a kind could match a pattern over `kind/name`.
pub(super) fn can_match(pattern: &str, kind: Kind) -> bool {
    let tokens = tokens(pattern).unwrap_or_default();
    residuals_after(&tokens, kind.prefix())
        .into_iter()
        .any(|name| match kind {
            Kind::None => name.iter().all(|token| *token == Token::Any),
            Kind::Client | Kind::Topic | Kind::TopicFilter | Kind::Thing => {
                !name.is_empty()
                    && (kind == Kind::TopicFilter || !is_shared(name))
                    && name.iter().all(|token| match token {
                        Token::Character(character) => kind.allows_char(*character),
                        Token::Any | Token::One | Token::Variable(_) => true,
                    })
            },
        })
}

/// Whether every name of a kind evidently matches a pattern over `kind/name`.
pub(super) fn matches_all(pattern: &str, kind: Kind) -> bool {
    let tokens = tokens(pattern).unwrap_or_default();
    residuals_after(&tokens, kind.prefix())
        .into_iter()
        .any(|name| matches!(name, [Token::Any]))
}

/// Returns whether a name starts like a shared subscription.
fn is_shared(name: &[Token]) -> bool {
    let prefix = "$share/".chars().map(Token::Character);
    name.len() > "$share/".len() && prefix.zip(name).all(|(expected, token)| expected == *token)
}

/// Explains common mistakes in a resource that no action applies to.
pub(super) fn unmatched_hint(text: &str) -> Option<&'static str> {
    if text.contains("topic/$share/") {
        Some("a message is authorized by its own topic; remove `$share/GROUP/`")
    } else if text.contains("topic/") && text.contains(['+', '#']) {
        Some("a topic cannot contain + or #; in a policy the wildcards are * and ?")
    } else {
        None
    }
}
