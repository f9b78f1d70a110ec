//! What a statement's `Resource` means here: ARNs with any region and account, or `kind/name` alone.

use super::{
    action::Kind,
    document::Subject,
    pattern::{NoValues, Pattern, Token, TokenError, behind_prefix, tokens},
};
use crate::spelling;

/// Kinds of resource that AWS `IoT` has and this server has not. They are as good as none here; a misspelt kind is not.
const KINDS_ELSEWHERE: [&str; 27] = [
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

const FORMS: &str = "write `arn:aws:iot:REGION:ACCOUNT:kind/name`, or `kind/name`";

/// A resource, understood.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    /// A pattern over `kind/name`, as text that is sure to have tokens.
    Here(Box<str>),
    /// Of another service of AWS, or a kind that this server does not have.
    Elsewhere,
}

impl Resource {
    /// The pattern, if it is of this server.
    pub(super) fn here(self) -> Option<Box<str>> {
        match self {
            Self::Here(pattern) => Some(pattern),
            Self::Elsewhere => None,
        }
    }
}

/// Reads a resource; the error says what to write instead.
pub(super) fn read(text: &str, subject: Subject) -> Result<Resource, String> {
    let local = match text.strip_prefix("arn:") {
        Some(arn) => match local_of(arn)? {
            Some(local) => local,
            None => return Ok(Resource::Elsewhere),
        },
        None if text.contains(['/', '*']) => text,
        None => return Err(FORMS.to_owned()),
    };
    let tokens = match tokens(local) {
        Ok(tokens) => tokens,
        Err(TokenError::Unclosed) => return Err("a `${` is not closed".to_owned()),
        Err(TokenError::Variable(name)) => return Err(valueless(&name, subject)),
    };
    for token in &tokens {
        if let Token::Variable(name) = token
            && !subject.variables().contains(&name.as_ref())
        {
            return Err(valueless(name, subject));
        }
    }
    let begins = |kind: &str| !behind_prefix(&tokens, kind).is_empty();
    if Kind::ALL.iter().any(|kind| begins(kind.prefix())) {
        return Ok(Resource::Here(Box::from(local)));
    }
    if KINDS_ELSEWHERE.into_iter().any(begins) {
        return Ok(Resource::Elsewhere);
    }
    let kinds: Vec<_> = Kind::ALL.iter().map(|kind| kind.prefix()).collect();
    Err(format!(
        "unknown resource type; expected one of {}",
        kinds.join(", ")
    ))
}

fn valueless(name: &str, subject: Subject) -> String {
    let known: Vec<_> = subject
        .variables()
        .iter()
        .map(|name| format!("${{{name}}}"))
        .collect();
    format!(
        "the variable ${{{name}}} never has a value here; available variables: {}",
        known.join(", ")
    )
}

/// What an ARN (without `arn:`) names; `None` if it is of another service. Region and account may be any: a cluster has
/// neither. An ARN that ends early in a star means everything, as the star reaches over the rest.
fn local_of(arn: &str) -> Result<Option<&str>, String> {
    let mut fields = arn.splitn(5, ':');
    let head: [Option<&str>; 4] = std::array::from_fn(|_| fields.next());
    if head
        .iter()
        .flatten()
        .any(|field| field.contains(['/', '$']))
    {
        return Err(FORMS.to_owned());
    }
    let is_wild = |field: &str| field.contains(['*', '?']);
    let [partition, service, ..] = head;
    if let Some(partition) = partition
        && !is_wild(partition)
        && partition != "aws"
        && !partition.starts_with("aws-")
    {
        return Err(format!("there is no partition `{partition}`; write aws"));
    }
    match service {
        None | Some("iot") => {},
        Some(service) if is_wild(service) => {
            if !matches(service, "iot") {
                return Ok(None);
            }
        },
        Some(service) if spelling::distance(&service.to_lowercase(), "iot") <= 1 => {
            return Err(format!("there is no service `{service}`; write iot"));
        },
        Some(_) => return Ok(None),
    }
    match fields.next() {
        Some(local) => Ok(Some(local)),
        None if arn.ends_with('*') => Ok(Some("*")),
        None => Err(FORMS.to_owned()),
    }
}

/// Whether a pattern without variables matches a text.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    let tokens = tokens(pattern).unwrap_or_default();
    Pattern::new(&tokens, |_| u16::MAX).matches(text, &NoValues)
}

/// Whether any name of a kind could match a pattern over `kind/name`.
pub(super) fn can_match(pattern: &str, kind: Kind) -> bool {
    let tokens = tokens(pattern).unwrap_or_default();
    behind_prefix(&tokens, kind.prefix())
        .into_iter()
        .any(|name| match kind {
            Kind::None => name.iter().all(|token| *token == Token::Any),
            Kind::Client | Kind::Topic | Kind::TopicFilter | Kind::Thing => {
                !name.is_empty()
                    && !is_shared(name)
                    && name.iter().all(|token| match token {
                        Token::Character(character) => kind.may_hold(*character),
                        Token::Any | Token::One | Token::Variable(_) => true,
                    })
            },
        })
}

/// Whether a name begins like a shared subscription, which is judged by the filter behind its group.
fn is_shared(name: &[Token]) -> bool {
    let begin = "$share/".chars().map(Token::Character);
    name.len() > "$share/".len() && begin.zip(name).all(|(wanted, token)| wanted == *token)
}

/// What is wrong with a resource that no action is judged on, where it can be told by its looks.
pub(super) fn why_idle(text: &str) -> Option<&'static str> {
    if text.contains("topicfilter/$share/") {
        Some(
            "a shared subscription is authorized by the filter after its group; remove `$share/GROUP/`",
        )
    } else if text.contains("topic/") && text.contains(['+', '#']) {
        Some("a topic cannot contain + or #; in a policy the wildcards are * and ?")
    } else {
        None
    }
}
