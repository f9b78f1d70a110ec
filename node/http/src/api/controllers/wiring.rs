//! `GET /api/v1/devices/{id}/wiring`: the connectors and pins of a controller, with what its sensors measured last.

use axum::{Json, extract::State};
use futures_util::future::try_join_all;
use serde::Serialize;
use umbel_core::{
    controller::{Datapoint, Group, Mac, Missing, Row, Snapshot, Table, sensor_device},
    ids::DeviceId,
};
use utoipa::ToSchema;

use super::store;
use crate::{
    api::{
        Context,
        docs::OnDevice,
        input::{DevicePath, Segments},
    },
    guard::Scope,
    problem::Problem,
    time::Moment,
};

/// What the metadata says of a controller.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Wiring {
    /// Its row in `devices`; null if none has its address.
    deviceid: Option<i32>,
    /// What that calls it.
    devicename: Option<String>,
    /// In the order of their numbers.
    connectors: Vec<WiredConnector>,
}

/// A connector.
#[derive(Serialize, ToSchema)]
struct WiredConnector {
    /// Its row.
    connectorid: i32,
    /// 1 for `J1`.
    connectornumber: i32,
    /// In the order of their positions.
    pins: Vec<WiredPin>,
}

/// A pin.
#[derive(Serialize, ToSchema)]
struct WiredPin {
    /// Its row.
    pinid: i32,
    /// 1 for `sensor-1`.
    position: i32,
    /// What is at it.
    sensor: Option<WiredSensor>,
}

/// A device at a pin.
#[derive(Serialize, ToSchema)]
struct WiredSensor {
    /// Its row.
    deviceid: i32,
    /// What that calls it.
    devicename: Option<String>,
    /// Its name in the registry, under which it has latest values, history and alerts.
    #[schema(value_type = String, example = "f2-sensor-5")]
    device: DeviceId,
    /// Those of its template.
    datapoints: Vec<WiredDatapoint>,
}

/// A data point, and its latest value.
#[derive(Serialize, ToSchema)]
struct WiredDatapoint {
    /// Its row.
    datapointid: i32,
    /// The name of its metric.
    metric: String,
    /// To be shown before the value.
    prepend: String,
    /// To be shown behind it: the unit.
    append: String,
    /// Digits behind the point.
    decimals: i32,
    /// Null if none came yet, or if your rights do not reach to the sensor.
    value: Option<f64>,
    /// When it came.
    at: Option<Moment>,
}

/// The connectors and pins of an F2 controller, with the latest values of its sensors.
#[utoipa::path(
    get,
    path = "/api/v1/devices/{id}/wiring",
    operation_id = "getWiring",
    tag = "controllers",
    params(DevicePath),
    responses((status = 200, description = "Its wiring; empty if the metadata does not have it", body = Wiring), OnDevice)
)]
pub(super) async fn get(
    State(context): State<Context>,
    scope: Scope,
    Segments(DevicePath { id }): Segments<DevicePath>,
) -> Result<Json<Wiring>, Problem> {
    let backend = context.backend.as_ref();
    // Rights were judged for this very name, so no other spelling of it counts.
    let found = match Mac::parse(id.as_str()).filter(|mac| mac.device() == id) {
        Some(mac) => {
            store(&context)?
                .look(|snapshot| wiring(snapshot, mac))
                .await?
        },
        None => None,
    };
    let Some(mut wiring) = found else {
        let known = backend.device(&id).await?;
        return known
            .map(|_| Json(Wiring::default()))
            .ok_or_else(|| Problem::not_found("device", id.as_str()));
    };
    let pins = wiring
        .connectors
        .iter_mut()
        .flat_map(|connector| &mut connector.pins);
    let sensors: Vec<_> = pins.filter_map(|pin| pin.sensor.as_mut()).collect();
    let sensors = scope
        .only(backend, sensors, |sensor| sensor.device.as_str())
        .await;
    let asked: Vec<_> = sensors
        .iter()
        .map(|sensor| backend.latest(&sensor.device))
        .collect();
    let latest = try_join_all(asked).await?;
    for (sensor, latest) in sensors.into_iter().zip(latest) {
        for datapoint in &mut sensor.datapoints {
            let found = latest.get(&datapoint.metric);
            (datapoint.value, datapoint.at) =
                found.map(|found| (found.value, found.at.into())).unzip();
        }
    }
    Ok(Json(wiring))
}

fn wiring(snapshot: &Snapshot, mac: Mac) -> Result<Option<Wiring>, Vec<Missing>> {
    let Some(controller) = snapshot.controller(mac).map_err(|key| vec![key])? else {
        return Ok(None);
    };
    let (mut connectors, mut missing) = (Vec::new(), Vec::new());
    for connector in controller.rows(Table::Connectors) {
        let pin = |pin: &Row| WiredPin {
            pinid: pin.id(),
            position: pin.whole("position").unwrap_or_default(),
            sensor: sensor(snapshot, pin).unwrap_or_else(|key| {
                missing.push(key);
                None
            }),
        };
        let mut pins: Vec<_> = controller.pins(connector.id()).map(pin).collect();
        pins.sort_by_key(|pin| pin.position);
        connectors.push(WiredConnector {
            connectorid: connector.id(),
            connectornumber: connector.whole("connectornumber").unwrap_or_default(),
            pins,
        });
    }
    connectors.sort_by_key(|connector| connector.connectornumber);
    let wiring = Wiring {
        deviceid: Some(controller.id),
        devicename: controller.device().and_then(name),
        connectors,
    };
    missing.is_empty().then_some(Some(wiring)).ok_or(missing)
}

fn sensor(snapshot: &Snapshot, pin: &Row) -> Result<Option<WiredSensor>, Missing> {
    let id = pin.whole("deviceid");
    let Some(row) = id.map_or(Ok(None), |id| snapshot.row(Table::Devices, id))? else {
        return Ok(None);
    };
    let datapoints = snapshot
        .template(row)?
        .map(Group::datapoints)
        .unwrap_or_default();
    let shown = |Datapoint { metric, row }: Datapoint<'_>| WiredDatapoint {
        datapointid: row.id(),
        metric,
        prepend: row.text("prepend").unwrap_or_default().to_owned(),
        append: row.text("append").unwrap_or_default().to_owned(),
        decimals: row.whole("decimals").unwrap_or_default(),
        value: None,
        at: None,
    };
    Ok(Some(WiredSensor {
        deviceid: row.id(),
        devicename: name(row),
        device: sensor_device(row.id()),
        datapoints: datapoints.into_iter().map(shown).collect(),
    }))
}

fn name(device: &Row) -> Option<String> {
    device.text("devicename").map(str::to_owned)
}
