//! Metadata of F2 controllers: [`import`] and [`export`] of tables, single [`rows`], and the
//! [`wiring`] of one controller.

mod export;
mod import;
mod rows;
mod wiring;

use axum::{extract::FromRequestParts, http::request::Parts};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use umbel_actors::ControllerStore;
use umbel_core::{
    access::{AccessScope, Area, Verb},
    controllers::{ImportError, Row, Table},
};
use umbel_services::access::Scope;
use utoipa::ToSchema;

use super::{
    Context,
    routes::{Route, routes},
};
use crate::{
    auth::AuthContext,
    problem::{FieldError, Kind, Problem},
};

/// This code is enough to claim a device.
const SECRET_COLUMN: &str = "claimingcode";

pub(super) fn routes() -> Vec<Route> {
    routes![
        export::export,
        import::import,
        rows::list,
        rows::get,
        rows::put,
        rows::delete,
        wiring::get
    ]
}

/// A row, as values by column name. Null columns are omitted.
#[derive(Deserialize, Serialize, ToSchema)]
#[schema(value_type = BTreeMap<String, Value>, example = json!({"connectorid": 1, "position": 1, "deviceid": 5}))]
struct MetadataRow(Map<String, Value>);

/// Access to all tables. Requires a caller without a device scope, because any row can affect any
/// device's reports.
#[derive(Clone)]
struct Tables {
    store: ControllerStore,
    can_write: bool,
}

impl FromRequestParts<Context> for Tables {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, Problem> {
        if !Scope::from_request_parts(parts, context)
            .await?
            .is_unrestricted()
        {
            let detail = "these tables cover the whole fleet, but you have a device scope: use /api/v1/devices/{id}/wiring for one device";
            return Err(Problem::new(Kind::Forbidden).with_detail(detail));
        }

        let auth = parts.extensions.get::<AuthContext>();
        let write_scope =
            auth.map(|auth| auth.principal.permissions.scope(Area::Devices, Verb::Write));
        Ok(Self {
            store: context.services.fleet.controllers(),
            can_write: write_scope == Some(AccessScope::Everything),
        })
    }
}

impl Tables {
    /// Removes the secret column unless the caller may write.
    fn redact(&self, row: &Row) -> Row {
        let mut row = row.clone();
        if !self.can_write {
            row.clear(SECRET_COLUMN);
        }
        row
    }
}

fn parse_table(pointer: &str, name: &str) -> Result<Table, Problem> {
    Table::parse(name).ok_or_else(|| {
        let detail = format!("the tables are {}", Table::ALL.map(Table::name).join(", "));
        Problem::invalid(pointer, "unknown", detail)
    })
}

/// Lists each fault in `errors`, with a pointer `table/row/column`.
fn invalid(errors: &[ImportError]) -> Problem {
    let to_field_error = |error: &ImportError| {
        let location = error.table.zip(error.row).zip(error.column);
        FieldError {
            pointer: location.map_or_else(
                || "#".to_owned(),
                |((table, row), column)| format!("{table}/{row}/{column}"),
            ),
            code: "invalid".to_owned(),
            detail: error.to_string(),
        }
    };

    let first_error = errors.first().map_or_default(ImportError::to_string);
    let mut problem = Problem::new(Kind::InvalidRequest).with_detail(first_error);
    problem.errors = errors.iter().map(to_field_error).collect();
    problem
}
