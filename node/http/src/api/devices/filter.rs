//! Which devices a list is to have.

use umbel_actors::Filter;
use umbel_core::{
    device::Presence,
    query::{Query, QueryError},
};
use umbel_services::{
    catalog::CatalogService,
    devices::{self, State},
};
use utoipa::openapi::{Array, ArrayBuilder, ObjectBuilder, schema::Type};

use super::super::input::Parameters;
use crate::{
    limits::{TAG_FILTER_MAX, TAG_FILTERS_MAX},
    problem::Problem,
};

/// Device filters.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `filter` reads")]
pub(crate) struct Which {
    /// Only devices in one of these states.
    #[param(required = false)]
    state: Vec<State>,
    /// Only devices of this type.
    #[param(required = false, min_length = 1, max_length = 128)]
    r#type: String,
    /// Only devices at this site.
    #[param(required = false, min_length = 1, max_length = 128)]
    site: String,
    /// Only devices in this region.
    #[param(required = false, min_length = 1, max_length = 128)]
    region: String,
    /// Only devices that have all of these tags, each given as `name=value`.
    #[param(required = false, schema_with = tags)]
    tag: Vec<String>,
    /// Only devices within a radius in kilometres of a position: `LAT,LNG,KM`.
    #[param(required = false, example = "52.52,13.405,2.5")]
    near: String,
    /// Only devices within a bounding box: `WEST,SOUTH,EAST,NORTH`.
    #[param(required = false, example = "13.0,52.3,13.8,52.7")]
    bbox: String,
    /// Only devices that contain each of these words in their ID, type, site, region, zone, static groups or tag values.
    /// Case-insensitive plain text of up to 8 words.
    #[param(required = false, min_length = 1, max_length = 128, example = "berlin")]
    search: String,
}

/// Query filter.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `filter` reads")]
pub(crate) struct Wanted {
    /// A device query in the AWS fleet indexing syntax.
    #[param(
        required = false,
        min_length = 1,
        max_length = 1024,
        example = "state:offline AND group:floor-3"
    )]
    q: String,
}

fn tags() -> Array {
    let tag = ObjectBuilder::new()
        .schema_type(Type::String)
        .pattern(Some("^[a-zA-Z0-9_.,@/:#-]+=[^=]*$"))
        .max_length(Some(TAG_FILTER_MAX));
    ArrayBuilder::new()
        .items(tag.build())
        .max_items(Some(TAG_FILTERS_MAX))
        .build()
}

/// Reads what a list is to have; `others` are parameters that say something else.
pub(crate) fn filter(
    parameters: &Parameters,
    others: &[&str],
    catalog: &CatalogService,
) -> Result<Filter, Problem> {
    filter_beside(parameters, (others, &[]), catalog)
}

/// The same where some of the other parameters may be repeated.
pub(crate) fn filter_beside(
    parameters: &Parameters,
    (others, repeated): (&[&str], &[&str]),
    catalog: &CatalogService,
) -> Result<Filter, Problem> {
    let own = ["q", "search", "type", "site", "region", "near", "bbox"];
    let single = [&own[..], others].concat();
    parameters.only(&single, &[&["state", "tag"][..], repeated].concat())?;
    let presences = parameters
        .all("state")
        .map(presence)
        .collect::<Result<_, _>>()?;
    let tags = parameters
        .all("tag")
        .map(tag)
        .collect::<Result<Vec<_>, _>>()?;
    if tags.len() > TAG_FILTERS_MAX {
        let detail = format!("at most {TAG_FILTERS_MAX} tags");
        return Err(Problem::invalid("query:tag", "too-many", detail));
    }
    let mut filter = Filter {
        presences,
        flapping: None,
        device_type: parameters.text("type")?,
        site: parameters.text("site")?,
        region: parameters.text("region")?,
        tags,
        query: parameters
            .one("q")
            .map(|text| query(text, catalog))
            .transpose()?,
    };
    for name in ["near", "bbox"] {
        if let Some(text) = parameters.one(name) {
            let area = Query::parse(&format!("{name}:{text:?}"));
            let wrong = |error: QueryError| {
                Problem::invalid(format!("query:{name}"), "malformed", error.cause)
            };
            filter = filter.among(&area.map_err(wrong)?);
        }
    }
    if let Some(text) = parameters.text("search")? {
        let wrong = |detail: String| Problem::invalid("query:search", "out-of-range", detail);
        filter = filter.among(&Query::search(&text).map_err(wrong)?);
    }
    Ok(filter)
}

fn query(text: &str, catalog: &CatalogService) -> Result<Query, Problem> {
    let wrong = |error: &QueryError| Problem::invalid("query:q", "malformed", error.to_string());
    let query = Query::parse_at(text, catalog.now()).map_err(|error| wrong(&error))?;
    query.answerable().map_err(wrong)?;
    let query = catalog.asked(&query).map_err(|error| wrong(&error))?;
    // The query of a group may ask for what no device has yet.
    query.answerable().map_err(wrong)?;
    Ok(query)
}

fn presence(text: &str) -> Result<Presence, Problem> {
    devices::presence(text).ok_or_else(|| {
        let detail = "the state must be one of never, online, stale, offline";
        Problem::invalid("query:state", "unknown-state", detail)
    })
}

fn tag(text: &str) -> Result<(String, String), Problem> {
    let tag = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let tag = tag.filter(|_| text.chars().count() <= TAG_FILTER_MAX);
    let (name, value) =
        tag.ok_or_else(|| Problem::invalid("query:tag", "malformed", "a tag is `name=value`"))?;
    Ok((name.to_owned(), value.to_owned()))
}
