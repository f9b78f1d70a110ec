//! Upload and download of firmware files. Their descriptions are catalog resources.

use std::{error::Error, io, time::Duration};

use axum::{Extension, Json, body::Body, extract::State, http::HeaderMap, response::Response};
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::error::Elapsed;
use umbel_core::{
    artifacts::{
        Artifact, BYTES_MAX,
        urls::{URL_LIFETIME, URL_LIFETIME_MAX},
    },
    catalog::{self, Conditions, InvalidField, Kind, Verb},
    json::{self, JsonObject, apply_merge_patch, members},
    time::parse_span,
};
use umbel_services::{access::Principal, catalog::writes, time::Moment};
use utoipa::ToSchema;

use super::{
    Context,
    body::JsonBody,
    catalog::{ResourcePath, problem},
    events::attachments::FileContent,
    input::{Parameters, PathParams},
    openapi::problems::{ResourceErrors, WriteErrors},
    routes::{Route, routes},
};
use crate::{
    audit::Change,
    downloads::{self, Download},
    problem::{Kind as ProblemKind, Problem},
    server::body::content_length,
};

/// An upload cannot resume, so it must outlast a short network outage.
const UPLOAD_PAUSE_MAX: Duration = Duration::from_mins(2);

pub(super) fn routes() -> Vec<Route> {
    let mut upload = upload_route();
    upload.policy.body_pause_max = Some(UPLOAD_PAUSE_MAX);
    let mut routes = routes![create_url, download];
    routes.push(upload);
    routes
}

/// A firmware file. An upload creates it, and only its description and device types can change.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct ArtifactSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The version that a device reports after the installation.
    #[schema(max_length = 64, example = "2.1.0")]
    version: String,
    /// The size in bytes.
    #[schema(minimum = 1, maximum = 1_073_741_824)]
    size: u64,
    /// The SHA-256 of the file, in hexadecimal.
    #[schema(min_length = 64, max_length = 64)]
    sha256: String,
    /// A signature of the file, in Base64. Devices verify it.
    #[schema(required = false)]
    signature: String,
    /// The device types that can install the file. Rollouts skip all other devices. Default: all devices.
    #[schema(required = false, max_items = 16)]
    device_types: Vec<String>,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Upload {
    /// The version that a device reports after the installation.
    #[param(required = true)]
    version: Option<String>,
    /// The SHA-256 of the file, in hexadecimal.
    #[param(required = true)]
    sha256: Option<String>,
    /// A signature of the file, in Base64. Default: that of the existing artifact.
    signature: Option<String>,
    /// A free-text description.
    description: Option<String>,
    /// The device types that can install the file, repeated or separated by commas. Default: those of the existing artifact, or else all devices.
    #[param(required = false)]
    device_types: Vec<String>,
}

impl Upload {
    /// Fills in the defaults, and validates the result. The upload of a lost file must not open the artifact to all devices.
    fn resolve(&mut self, existing: Option<&Artifact>) -> Result<Artifact, InvalidField> {
        let types = self.device_types.iter().flat_map(|list| list.split(','));
        self.device_types = types.map(|name| name.trim().to_owned()).collect();
        if let Some(existing) = existing {
            if self.device_types.is_empty() {
                self.device_types.clone_from(&existing.device_types);
            }
            if self.signature.is_none() {
                self.signature.clone_from(&existing.signature);
            }
        }

        let declared_artifact = Artifact::from_spec(&self.spec(1))?;
        if existing.is_none() {
            declared_artifact.check_version()?;
        }
        Ok(declared_artifact)
    }

    fn spec(&self, size: u64) -> JsonObject {
        let fields = json!({
            "version": self.version,
            "sha256": self.sha256,
            "signature": self.signature,
            "description": self.description,
            "size": size,
            "device_types": (!self.device_types.is_empty()).then_some(&self.device_types),
        });
        apply_merge_patch(
            &JsonObject::default(),
            &members(&fields.to_string()).unwrap_or_default(),
        )
    }
}

/// Upload a firmware file, and create its artifact.
///
/// Succeeds once the file is on a majority of the nodes, or on three. Idempotent.
#[umbel_macros::route(
    put,
    path = "/api/v1/artifacts/{name}/content",
    permission = Scoped(Catalog(Kind::Artifact), Write),
    audit = ("artifact", "upload"),
    streamed_body,
    operation_id = "uploadArtifact",
    tag = "catalog",
    params(ResourcePath, Upload),
    request_body(content = FileContent, content_type = "application/octet-stream"),
    responses((status = 200, description = "The artifact is stored", body = ArtifactSpec), WriteErrors)
)]
async fn upload(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
    parameters: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<(Extension<Change>, Json<serde_json::Value>), Problem> {
    check_declared_size(&headers)?;
    let services = &context.services;
    let mut query: Upload = parameters.parse()?;
    let existing = services.catalog.read(|catalog| catalog.artifact(&name));
    let declared_artifact = query.resolve(existing.as_ref()).map_err(|error| {
        Problem::invalid(
            error.pointer.replace("/spec/", "query:"),
            "invalid",
            error.detail,
        )
    })?;

    let chunks = body.into_data_stream().map_err(body_error);
    let spec = query.spec(
        services
            .cluster
            .0
            .artifacts
            .files
            .write(&declared_artifact.sha256, chunks.boxed())
            .await
            .map_err(|error| file_problem(&error))?,
    );

    let audit_change = Change::created(&spec);
    let spec = json::Json::Object(spec);
    let change = catalog::Change {
        kind: Kind::Artifact,
        name,
        verb: Verb::Replace(spec.to_text()),
        conditions: Conditions::default(),
        caller: caller.name.to_string(),
    };
    let store_change = async {
        let prepared = writes::prepare(services, &caller.permissions, change).await?;
        services.catalog.change(prepared.change).await
    };
    store_change
        .await
        .map_err(|error| problem(error, &Conditions::default()))?;

    Ok((Extension(audit_change), Json(spec.into())))
}

/// Runs before the body is read, so that the client gets no `100 Continue`.
fn check_declared_size(headers: &HeaderMap) -> Result<(), Problem> {
    match content_length(headers) {
        Some(size) if size > BYTES_MAX => Err(Problem::new(ProblemKind::TooLarge)
            .with_detail(format!("the file has {size} bytes, and the limit is 1 GiB"))),
        Some(_) | None => Ok(()),
    }
}

fn body_error(error: axum::Error) -> io::Error {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    if causes.any(<dyn Error>::is::<Elapsed>) {
        let seconds = UPLOAD_PAUSE_MAX.as_secs();
        let detail =
            format!("the upload paused for more than {seconds} seconds: upload the file again");
        return io::Error::new(io::ErrorKind::TimedOut, detail);
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn file_problem(error: &io::Error) -> Problem {
    let mappings = [
        (io::ErrorKind::InvalidData, ProblemKind::InvalidRequest),
        (io::ErrorKind::TimedOut, ProblemKind::RequestTimeout),
        (io::ErrorKind::StorageFull, ProblemKind::StorageFull),
    ];
    let kind = mappings
        .into_iter()
        .find_map(|(cause, kind)| (cause == error.kind()).then_some(kind));
    Problem::new(kind.unwrap_or(ProblemKind::Internal)).with_detail(error.to_string())
}

/// The lifetime of a download URL.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewArtifactUrl {
    /// Up to `7d`. Default: `1h`.
    #[schema(example = "1h")]
    expires_in: Option<String>,
}

/// A download URL that needs no other credentials.
#[derive(Serialize, ToSchema)]
struct ArtifactUrl {
    /// The path and query, valid on the API of any node.
    path: String,
    /// The end of its validity.
    expires_at: Moment,
}

/// Create an expiring download URL for an artifact.
#[umbel_macros::route(
    post,
    path = "/api/v1/artifacts/{name}/urls",
    permission = Scoped(Catalog(Kind::Artifact), Write),
    audit = ("artifact", "share"),
    operation_id = "createArtifactUrl",
    tag = "catalog",
    params(ResourcePath),
    request_body = NewArtifactUrl,
    responses((status = 200, description = "The URL", body = ArtifactUrl), WriteErrors)
)]
async fn create_url(
    State(context): State<Context>,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
    JsonBody(request): JsonBody<NewArtifactUrl>,
) -> Result<Json<ArtifactUrl>, Problem> {
    let lifetime = request
        .expires_in
        .as_deref()
        .map_or(Some(URL_LIFETIME), parse_span)
        .filter(|span| *span <= URL_LIFETIME_MAX);
    let expires_at = context.services.clock.shared()
        + lifetime.ok_or_else(|| {
            Problem::invalid(
                "#/expires_in",
                "invalid",
                "must be like `10m`, and at most `7d`",
            )
        })?;

    let path = context
        .services
        .cluster
        .0
        .artifacts
        .sign(&name, expires_at)
        .ok_or_else(|| {
            match context
                .services
                .catalog
                .read(|catalog| catalog.artifact(&name))
            {
                Some(_) => Problem::new(ProblemKind::Conflict)
                    .with_detail("the key that signs URLs was not restored: upload the file again"),
                None => Problem::not_found("artifact", name.as_str()),
            }
        })?;

    Ok(Json(ArtifactUrl {
        path,
        expires_at: expires_at.into(),
    }))
}

#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `downloads` reads")]
struct Signed {
    /// The end of the URL's validity, as Unix time.
    expires: Option<String>,
    /// The signature of the URL.
    signature: Option<String>,
}

/// Download an artifact by a signed URL.
///
/// Supports a single `Range`. Ignores unknown query parameters.
#[umbel_macros::route(
    get,
    path = "/api/v1/artifacts/{name}/download",
    permission = Public,
    operation_id = "downloadArtifact",
    tag = "catalog",
    params(ResourcePath, Signed),
    responses(
        (status = 200, description = "The file", body = FileContent, content_type = "application/octet-stream"),
        (status = 206, description = "The requested range", body = FileContent, content_type = "application/octet-stream"),
        (status = 416, description = "The range is outside the file"),
        ResourceErrors
    )
)]
async fn download(
    verified_download: Option<Extension<Download>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    downloads::serve(verified_download, headers).await
}

#[cfg(test)]
mod tests {
    use super::{Artifact, Upload};

    fn query(version: &str) -> Upload {
        Upload {
            version: Some(version.to_owned()),
            sha256: Some("0".repeat(64)),
            signature: None,
            description: None,
            device_types: Vec::new(),
        }
    }

    #[test]
    fn only_a_stored_version_may_have_control_characters_or_url_placeholders() {
        for version in ["2.1\r\n", "${VERSION}"] {
            assert_eq!(query(version).resolve(None).unwrap().version, version);
        }
        for version in ["2\n1", "2\t1", "${umbel:artifact:a}", "${umbel:artifact:"] {
            assert_eq!(
                query(version).resolve(None).unwrap_err().pointer,
                "/spec/version"
            );
            let stored = Artifact::from_spec(&query(version).spec(1)).unwrap();
            assert_eq!(query(version).resolve(Some(&stored)).unwrap(), stored);
        }
    }

    #[test]
    fn a_repeated_upload_keeps_the_signature_and_the_list_of_types() {
        let mut first = Upload {
            signature: Some("AAAA".to_owned()),
            device_types: vec!["a, b".to_owned(), "c".to_owned()],
            ..query("2")
        };
        let stored = first.resolve(None).unwrap();
        assert_eq!(stored.device_types, ["a", "b", "c"]);
        assert_eq!(query("2").resolve(Some(&stored)).unwrap(), stored);
    }
}
