//! ARNs and resource IDs in the AWS format.

use super::error::AwsError;

/// Returns a resource's name, given either the name or the ARN.
pub(super) fn resolve_resource_name(
    kind: &str,
    name: Option<&str>,
    arn: Option<&str>,
) -> Result<String, AwsError> {
    let resolved = match (name, arn) {
        (Some(name), _) => Some(name),
        (None, Some(arn)) => arn.split_once(&format!(":{kind}/")).map(|(_, name)| name),
        (None, None) => None,
    };
    let resolved = resolved.map(str::to_owned);
    resolved
        .ok_or_else(|| AwsError::invalid(format!("the name or the ARN of a {kind} is required")))
}
