//! What rows mean for the rest of the program: devices of the registry, and metrics.

use super::{Group, Id, Row, Table};
use crate::{
    ids::DeviceId,
    streams::{ByteOrder, FrameField, NumberType, Scale},
};

/// The `type` of controllers in the registry.
pub const CONTROLLER_TYPE: &str = "f2";
/// The `type` of what is at their pins.
pub const SENSOR_TYPE: &str = "f2-sensor";

/// The words of `dataencoding` that the pipeline knows, with their bytes. It reads any other as unsigned.
const ENCODINGS: [(&str, NumberType, usize); 4] = [
    ("Int8", NumberType::Signed, 1),
    ("Int16", NumberType::Signed, 2),
    ("Uint8", NumberType::Unsigned, 1),
    ("Uint16", NumberType::Unsigned, 2),
];

/// The name in the registry of the sensor with this `deviceid`. It stays when the sensor is renamed or moves to another pin.
pub fn sensor_device(id: Id) -> DeviceId {
    DeviceId::parse(&format!("f2-sensor-{id}")).expect("letters, digits and dashes are a name")
}

/// A value in the frames of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datapoint<'a> {
    /// The name of its metric: its label, and its id too if an earlier one has that label.
    pub metric: String,
    /// What people said of it.
    pub row: &'a Row,
}

impl Group {
    /// The data points of a template, in the order of their ids.
    pub fn datapoints(&self) -> Vec<Datapoint<'_>> {
        let mut all: Vec<Datapoint<'_>> = Vec::new();
        for row in self.rows(Table::Datapoints) {
            let mut metric = row.text("label").unwrap_or_default().to_owned();
            while all.iter().any(|earlier| earlier.metric == metric) {
                metric = format!("{metric} ({})", row.id());
            }
            all.push(Datapoint { metric, row });
        }
        all
    }
}

impl Datapoint<'_> {
    pub(super) fn field(&self) -> FrameField {
        let size = |column| usize::try_from(self.row.whole(column)?).ok();
        let said = self.row.text("dataencoding").and_then(encoding);
        let (number, width) = said.unwrap_or((NumberType::Unsigned, 2));
        let length = size("length").unwrap_or(width);
        let decimals = self.row.whole("decimals").unwrap_or_default();
        FrameField {
            name: self.metric.clone(),
            offset: size("offset").unwrap_or_default(),
            length,
            // One byte has not the sign bit of an `Int16`.
            number: if length < width {
                NumberType::Unsigned
            } else {
                number
            },
            order: ByteOrder::Big,
            scale: Scale::new(1.0 / 10_f64.powi(decimals), 0.0),
        }
    }
}

pub(super) fn encoding(word: &str) -> Option<(NumberType, usize)> {
    let mut all = ENCODINGS.into_iter();
    let found = all.find(|(known, ..)| known.eq_ignore_ascii_case(word));
    found.map(|(_, number, width)| (number, width))
}
