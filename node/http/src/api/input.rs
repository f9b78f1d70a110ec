//! Parses paths and query strings. Errors name the invalid parameter. Unknown parameters are
//! rejected, so that a misspelled filter does not list the whole fleet.

use axum::{
    Json,
    extract::{FromRequestParts, Path, Query, path::ErrorKind, rejection::PathRejection},
    http::{HeaderValue, Uri, header, request::Parts},
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use umbel_core::{
    ids::{ClientId, DeviceId, ShadowName},
    shadow::ShadowKind,
};
use umbel_services::{access::Scope, devices::CLASSIC};

use crate::{
    cursor,
    limits::{ATTRIBUTE_FILTER_MAX, PAGE_DEFAULT, PAGE_MAX},
    problem::{Kind, Problem},
};

/// The path of a device.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct DevicePath {
    /// The device ID.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "camera-1")]
    pub(super) id: DeviceId,
}

/// The path of a site. The site does not have to be in the catalog.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct SitePath {
    /// The site name, as in the records of its devices.
    #[param(min_length = 1, example = "hq")]
    pub(super) name: String,
}

/// The path of a shadow.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ShadowPath {
    /// The device ID.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "camera-1")]
    pub(super) id: DeviceId,
    /// The shadow name, or `$classic` for the classic shadow.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9:_$-]{1,64}$", example = "$classic")]
    pub(super) name: ShadowName,
}

impl ShadowPath {
    pub(super) fn shadow(&self) -> ShadowKind {
        if self.name.as_str() == CLASSIC {
            ShadowKind::Classic
        } else {
            ShadowKind::Named(self.name.clone())
        }
    }
}

/// The path of a client.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ClientPath {
    /// The client ID.
    #[param(min_length = 1, example = "app-1")]
    id: String,
}

impl ClientPath {
    /// Parses the client ID. An invalid ID yields 404.
    pub(super) fn client(&self, resource: &str) -> Result<ClientId, Problem> {
        ClientId::parse(&self.id).map_err(|_no_id| Problem::not_found(resource, &self.id))
    }
}

/// The precondition of a read.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "describes what `Preconditions` reads")]
pub(super) struct IfNoneMatchHeader {
    /// Return the content only if its entity tag differs from this one.
    #[param(
        rename = "If-None-Match",
        required = false,
        pattern = r#"^(\*|(W/)?"[^"]*"( *, *(W/)?"[^"]*")*)$"#,
        example = "\"1\""
    )]
    if_none_match: String,
}

/// The precondition of a write.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "describes what `Preconditions` reads")]
pub(super) struct IfMatchHeader {
    /// Apply the change only if the entity tag matches one of these.
    #[param(
        rename = "If-Match",
        required = false,
        pattern = r#"^(\*|(W/)?"[^"]*"( *, *(W/)?"[^"]*")*)$"#,
        example = "\"1\""
    )]
    if_match: String,
}

/// The consistency of a read.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Consistency {
    /// With `stale`, any replica can respond, even if it might be out of date. By default, the shard owner responds, and only
    /// while no other node can be the owner.
    #[param(pattern = "^(linearizable|stale)$")]
    consistency: Option<String>,
}

/// Pagination parameters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Paging {
    /// Maximum number of items to return.
    #[param(value_type = u16, minimum = 1, maximum = 1000, default = 100, required = false)]
    limit: Option<String>,
    /// The `next` value of the previous page, unchanged.
    cursor: Option<String>,
}

/// Extractor for path parameters.
pub(crate) struct PathParams<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match Path::<T>::from_request_parts(parts, state).await {
            Ok(Path(segments)) => Ok(Self(segments)),
            Err(error) => Err(Problem::invalid(
                path_pointer(&error),
                "invalid",
                error.body_text(),
            )),
        }
    }
}

/// Returns the pointer to the invalid path parameter.
fn path_pointer(error: &PathRejection) -> String {
    if let PathRejection::FailedToDeserializePathParams(error) = error
        && let ErrorKind::ParseErrorAtKey { key, .. }
        | ErrorKind::DeserializeError { key, .. }
        | ErrorKind::InvalidUtf8InPathParam { key } = error.kind()
    {
        format!("path:{key}")
    } else {
        "path".to_owned()
    }
}

/// Extractor for query parameters.
pub(super) struct Parameters {
    uri: Uri,
    pairs: Vec<(String, String)>,
}

impl<S: Send + Sync> FromRequestParts<S> for Parameters {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Problem> {
        match Query::<Vec<(String, String)>>::try_from_uri(&parts.uri) {
            Ok(Query(mut pairs)) => {
                // Camera dashboards add these as cache busters.
                if super::cameras::is_route(parts.uri.path()) {
                    pairs.retain(|(name, _)| name != "_" && name != "t");
                }
                let uri = parts.uri.clone();
                Ok(Self { uri, pairs })
            },
            Err(error) => Err(Problem::invalid("query", "malformed", error.body_text())),
        }
    }
}

impl Parameters {
    /// Parses the parameters that `T` declares, and ignores the others.
    pub(super) fn parse<T: FromQuery>(&self) -> Result<T, Problem> {
        T::from_query(self)
    }

    /// Rejects a parameter that occurs twice. The router has already rejected those that the route does not declare.
    pub(super) fn reject_repeats(&self) -> Result<(), Problem> {
        self.reject_repeats_except(&[])
    }

    pub(super) fn reject_repeats_except(&self, repeatable: &[&str]) -> Result<(), Problem> {
        let names = self.pairs.iter().map(|(name, _)| name.as_str());
        let single_names: Vec<_> = names.filter(|name| !repeatable.contains(name)).collect();
        self.allow_only(&single_names, repeatable)
    }

    /// Rejects unknown parameters, and repeats of those in `single_names`.
    pub(super) fn allow_only(
        &self,
        single_names: &[&str],
        repeatable_names: &[&str],
    ) -> Result<(), Problem> {
        for (index, (name, _)) in self.pairs.iter().enumerate() {
            let pointer = format!("query:{name}");
            if single_names.contains(&name.as_str()) {
                if self
                    .pairs
                    .iter()
                    .take(index)
                    .any(|(earlier_name, _)| earlier_name == name)
                {
                    return Err(Problem::invalid(
                        pointer,
                        "repeated",
                        format!("the parameter `{name}` is given twice"),
                    ));
                }
            } else if !repeatable_names.contains(&name.as_str()) {
                return Err(Problem::invalid(
                    pointer,
                    "unknown",
                    format!("there is no parameter `{name}`"),
                ));
            }
        }
        Ok(())
    }

    /// A parameter that is given at most once.
    pub(super) fn first_value(&self, name: &str) -> Option<&str> {
        self.pairs
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// A parameter that may be given more than once.
    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns a text filter after checking its length.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>, Problem> {
        let Some(text) = self.first_value(name) else {
            return Ok(None);
        };
        if text.is_empty() || text.chars().count() > ATTRIBUTE_FILTER_MAX {
            let detail = format!("`{name}` must have 1 to {ATTRIBUTE_FILTER_MAX} characters");
            return Err(Problem::invalid(
                format!("query:{name}"),
                "out-of-range",
                detail,
            ));
        }
        Ok(Some(text.to_owned()))
    }

    /// `true` or `false`; absent is false.
    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.first_value(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => {
                let detail = format!("`{name}` must be true or false");
                Err(Problem::invalid(format!("query:{name}"), "type", detail))
            },
        }
    }

    /// Parses `consistency`, the only permitted parameter. Returns `true` if any replica may serve
    /// the read.
    pub(super) fn may_be_stale(&self) -> Result<bool, Problem> {
        self.reject_repeats()?;
        match self.parse::<Consistency>()?.consistency.as_deref() {
            None | Some("linearizable") => Ok(false),
            Some("stale") => Ok(true),
            Some(_) => Err(Problem::invalid(
                "query:consistency",
                "unknown",
                "the consistency must be `linearizable` or `stale`",
            )),
        }
    }

    /// Returns the page size.
    pub(super) fn limit(&self) -> Result<usize, Problem> {
        page_size(self.parse::<Paging>()?.limit.as_deref())
    }

    /// Decodes the pagination cursor.
    pub(super) fn parse_cursor<T>(
        &self,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let Some(text) = self.parse::<Paging>()?.cursor else {
            return Ok(None);
        };
        let key = cursor::decode(&text).and_then(|key| parse(&key));
        key.map(Some).ok_or_else(|| {
            Problem::invalid(
                "query:cursor",
                "foreign",
                "this cursor does not come from this list, or is older than a repair of the cluster: start at the first page",
            )
        })
    }

    /// Builds a paginated response. `next_key` is the last key, from which the cursor and the `Link`
    /// header are derived.
    pub(super) fn page<T: Serialize>(
        &self,
        next_key: Option<&str>,
        build_page: impl FnOnce(Option<String>) -> T,
    ) -> Response {
        let cursor = next_key.map(cursor::encode);
        let link = cursor.as_deref().and_then(|cursor| self.next_link(cursor));
        let mut response = Json(build_page(cursor)).into_response();
        if let Some(link) = link {
            response.headers_mut().insert(header::LINK, link);
        }
        response
    }

    /// Builds the `Link` header for the page after `cursor`.
    fn next_link(&self, cursor: &str) -> Option<HeaderValue> {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(self.pairs.iter().filter(|(name, _)| name != "cursor"));
        query.append_pair("cursor", cursor);
        let link = format!("<{}?{}>; rel=\"next\"", self.uri.path(), query.finish());
        HeaderValue::try_from(link).ok()
    }
}

impl FromRequestParts<super::Context> for Scope {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &super::Context) -> Result<Self, Problem> {
        let scope = parts.extensions.get::<Self>().cloned();
        scope.ok_or_else(|| Problem::new(Kind::Internal))
    }
}

/// Parses the parameter `limit`.
pub(super) fn page_size(limit: Option<&str>) -> Result<usize, Problem> {
    let Some(text) = limit else {
        return Ok(PAGE_DEFAULT);
    };
    text.parse()
        .ok()
        .filter(|limit| (1..=PAGE_MAX).contains(limit))
        .ok_or_else(|| {
            let detail = format!("limit must be a number from 1 to {PAGE_MAX}");
            Problem::invalid("query:limit", "out-of-range", detail)
        })
}

/// A group of query parameters. Derive it together with `IntoParams`, so that one struct parses and documents them.
pub(super) trait FromQuery: Sized {
    fn from_query(parameters: &Parameters) -> Result<Self, Problem>;
}

/// The type of a field of a [`FromQuery`] struct.
pub(super) trait QueryValue: Sized {
    fn parse(parameters: &Parameters, name: &str) -> Result<Self, Problem>;
}

/// An optional parameter of 1 to [`ATTRIBUTE_FILTER_MAX`] characters.
pub(super) struct TextFilter {
    pub(super) text: Option<String>,
}

impl QueryValue for TextFilter {
    fn parse(parameters: &Parameters, name: &str) -> Result<Self, Problem> {
        parameters.text(name).map(|text| Self { text })
    }
}

impl QueryValue for bool {
    fn parse(parameters: &Parameters, name: &str) -> Result<Self, Problem> {
        parameters.flag(name)
    }
}

impl QueryValue for Option<String> {
    fn parse(parameters: &Parameters, name: &str) -> Result<Self, Problem> {
        Ok(parameters.first_value(name).map(str::to_owned))
    }
}

impl QueryValue for Vec<String> {
    fn parse(parameters: &Parameters, name: &str) -> Result<Self, Problem> {
        Ok(parameters.all(name).map(str::to_owned).collect())
    }
}
