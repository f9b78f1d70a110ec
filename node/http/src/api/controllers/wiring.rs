//! `GET /api/v1/devices/{id}/wiring`: a controller's connectors, pins and latest sensor readings.

use axum::{Json, extract::State};
use serde::Serialize;
use umbel_core::{
    controllers::{Datapoint, Group, Mac, MissingKey, Row, Snapshot, Table, sensor_device},
    ids::DeviceId,
};
use umbel_services::{access::Scope, time::Moment};
use utoipa::ToSchema;

use crate::{
    api::{
        Context,
        input::{DevicePath, PathParams},
        openapi::problems::DeviceErrors,
    },
    problem::Problem,
};

/// The wiring of a controller, according to the metadata.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Wiring {
    /// The ID of the controller's row in `devices`. Null if no row has its address.
    deviceid: Option<i32>,
    /// The name in that row.
    devicename: Option<String>,
    /// The connectors, sorted by number.
    connectors: Vec<WiredConnector>,
}

/// A connector.
#[derive(Serialize, ToSchema)]
struct WiredConnector {
    /// The row ID of the connector.
    connectorid: i32,
    /// The connector number: 1 for `J1`.
    connectornumber: i32,
    /// The pins, sorted by position.
    pins: Vec<WiredPin>,
}

/// A pin.
#[derive(Serialize, ToSchema)]
struct WiredPin {
    /// The row ID of the connector.
    pinid: i32,
    /// The pin position: 1 for `sensor-1`.
    position: i32,
    /// The sensor connected to the pin.
    sensor: Option<WiredSensor>,
}

/// A sensor connected to a pin.
#[derive(Serialize, ToSchema)]
struct WiredSensor {
    /// The row ID of the connector.
    deviceid: i32,
    /// The name in that row.
    devicename: Option<String>,
    /// The sensor's device ID in the registry, used for its latest values, history and alerts.
    #[schema(value_type = String, example = "f2-sensor-5")]
    device: DeviceId,
    /// The data points of the sensor's template.
    datapoints: Vec<WiredDatapoint>,
}

/// A data point, and its latest value.
#[derive(Serialize, ToSchema)]
struct WiredDatapoint {
    /// The row ID of the connector.
    datapointid: i32,
    /// The metric name.
    metric: String,
    /// Text to display before the value.
    prepend: String,
    /// Text to display after the value: the unit.
    append: String,
    /// Number of decimal places.
    decimals: i32,
    /// The latest value. Null if there is none yet, or if you have no permission to read the sensor.
    value: Option<f64>,
    /// The time of receipt.
    at: Option<Moment>,
}

/// Get the wiring of an F2 controller.
///
/// Returns its connectors and pins, with the latest values of its sensors.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/wiring",
    permission = Device(Devices, Read),
    operation_id = "getWiring",
    tag = "controllers",
    params(DevicePath),
    responses((status = 200, description = "The wiring. Empty if the controller is not in the metadata", body = Wiring), DeviceErrors)
)]
pub(super) async fn get(
    State(context): State<Context>,
    scope: Scope,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Json<Wiring>, Problem> {
    let services = &context.services;
    // The request was authorized for this exact ID, so other spellings of the MAC address do not
    // match.
    let entry = match Mac::parse(id.as_str()).filter(|mac| mac.device() == id) {
        Some(mac) => {
            context
                .services
                .fleet
                .controllers()
                .read_with(|snapshot| wiring(snapshot, mac))
                .await?
        },
        None => None,
    };
    let Some(mut wiring) = entry else {
        let device = services.devices.get(&id).await?;
        return device
            .map(|_| Json(Wiring::default()))
            .ok_or_else(|| Problem::not_found("device", id.as_str()));
    };

    let pins = wiring
        .connectors
        .iter_mut()
        .flat_map(|connector| &mut connector.pins);
    let sensors: Vec<_> = pins.filter_map(|pin| pin.sensor.as_mut()).collect();
    let ids = sensors.iter().map(|sensor| sensor.device.clone()).collect();
    let values = services.devices.latest_values(&scope, ids).await?;
    for sensor in sensors {
        let Some(latest) = values.get(&sensor.device) else {
            continue;
        };
        for datapoint in &mut sensor.datapoints {
            let entry = latest.get(&datapoint.metric);
            (datapoint.value, datapoint.at) =
                entry.map(|entry| (entry.value, entry.at.into())).unzip();
        }
    }
    Ok(Json(wiring))
}

fn wiring(snapshot: &Snapshot, mac: Mac) -> Result<Option<Wiring>, Vec<MissingKey>> {
    let Some(controller) = snapshot.controller(mac).map_err(|key| vec![key])? else {
        return Ok(None);
    };

    let mut connectors = Vec::new();
    let mut missing_keys = Vec::new();
    for connector in controller.rows(Table::Connectors) {
        let pin = |pin: &Row| WiredPin {
            pinid: pin.id(),
            position: pin.integer("position").unwrap_or_default(),
            sensor: sensor(snapshot, pin).unwrap_or_else(|key| {
                missing_keys.push(key);
                None
            }),
        };
        let mut pins: Vec<_> = controller.pins(connector.id()).map(pin).collect();
        pins.sort_by_key(|pin| pin.position);
        connectors.push(WiredConnector {
            connectorid: connector.id(),
            connectornumber: connector.integer("connectornumber").unwrap_or_default(),
            pins,
        });
    }

    connectors.sort_by_key(|connector| connector.connectornumber);
    let wiring = Wiring {
        deviceid: Some(controller.id),
        devicename: controller.device().and_then(name),
        connectors,
    };
    missing_keys
        .is_empty()
        .then_some(Some(wiring))
        .ok_or(missing_keys)
}

fn sensor(snapshot: &Snapshot, pin: &Row) -> Result<Option<WiredSensor>, MissingKey> {
    let id = pin.integer("deviceid");
    let Some(row) = id.map_or(Ok(None), |id| snapshot.row(Table::Devices, id))? else {
        return Ok(None);
    };

    let datapoints = snapshot.template(row)?.map_or_default(Group::datapoints);
    let to_wired = |Datapoint { metric, row }: Datapoint<'_>| WiredDatapoint {
        datapointid: row.id(),
        metric,
        prepend: row.text("prepend").unwrap_or_default().to_owned(),
        append: row.text("append").unwrap_or_default().to_owned(),
        decimals: row.integer("decimals").unwrap_or_default(),
        value: None,
        at: None,
    };

    Ok(Some(WiredSensor {
        deviceid: row.id(),
        devicename: name(row),
        device: sensor_device(row.id()),
        datapoints: datapoints.into_iter().map(to_wired).collect(),
    }))
}

fn name(device: &Row) -> Option<String> {
    device.text("devicename").map(str::to_owned)
}
