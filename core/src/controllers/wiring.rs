//! Maps rows to registry devices and metrics.

use super::{Group, Id, Row, Table};
use crate::{
    ids::DeviceId,
    streams::{ByteOrder, FrameField, NumberType, Scale},
};

/// The `type` of controllers in the registry.
pub const CONTROLLER_TYPE: &str = "f2";
/// The `type` of sensors in the registry.
pub const SENSOR_TYPE: &str = "f2-sensor";

/// The `dataencoding` values that the pipeline supports, with their sizes in bytes. Others are read
/// as unsigned.
const ENCODINGS: [(&str, NumberType, usize); 4] = [
    ("Int8", NumberType::Signed, 1),
    ("Int16", NumberType::Signed, 2),
    ("Uint8", NumberType::Unsigned, 1),
    ("Uint16", NumberType::Unsigned, 2),
];

/// Returns the registry ID of the sensor with this `deviceid`. It is stable when the sensor is
/// renamed or rewired.
pub fn sensor_device(id: Id) -> DeviceId {
    DeviceId::parse(&format!("f2-sensor-{id}"))
        .expect("letters, digits and dashes are a valid device ID")
}

/// A value in the frames of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datapoint<'a> {
    /// The label, with the ID appended if an earlier data point has the same label.
    pub metric: String,
    pub row: &'a Row,
}

impl Group {
    /// The data points of a template, in the order of their ids.
    pub fn datapoints(&self) -> Vec<Datapoint<'_>> {
        let mut datapoints: Vec<Datapoint<'_>> = Vec::new();
        for row in self.rows(Table::Datapoints) {
            let mut metric = row.text("label").unwrap_or_default().to_owned();
            while datapoints.iter().any(|existing| existing.metric == metric) {
                metric = format!("{metric} ({})", row.id());
            }
            datapoints.push(Datapoint { metric, row });
        }
        datapoints
    }
}

impl Datapoint<'_> {
    pub(super) fn field(&self) -> FrameField {
        let read_size = |column| usize::try_from(self.row.integer(column)?).ok();
        let declared_encoding = self.row.text("dataencoding").and_then(encoding);
        let (number_type, type_width) = declared_encoding.unwrap_or((NumberType::Unsigned, 2));
        let length = read_size("length").unwrap_or(type_width);
        let decimals = self.row.integer("decimals").unwrap_or_default();

        FrameField {
            name: self.metric.clone(),
            offset: read_size("offset").unwrap_or_default(),
            length,
            // A single byte does not include the sign bit of an `Int16`.
            number_type: if length < type_width {
                NumberType::Unsigned
            } else {
                number_type
            },
            order: ByteOrder::Big,
            scale: Scale::new(1.0 / 10_f64.powi(decimals), 0.0),
        }
    }
}

pub(super) fn encoding(name: &str) -> Option<(NumberType, usize)> {
    let mut encodings = ENCODINGS.into_iter();
    let entry = encodings.find(|(known_name, ..)| known_name.eq_ignore_ascii_case(name));
    entry.map(|(_, number_type, width)| (number_type, width))
}
