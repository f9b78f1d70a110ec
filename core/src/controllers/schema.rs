//! The schema of the six tables.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Mac;
use crate::json::truncate_for_display;

/// The primary key of a row. Consumers keep it in an `INTEGER`.
pub type Id = i32;

/// Variants are in dependency order, which is part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Table {
    /// Kinds of devices.
    DeviceTypes,
    /// Models of devices.
    DeviceTemplates,
    /// The values in the frames of a model.
    Datapoints,
    /// Controllers and sensors.
    Devices,
    /// `J1` to `J4` of a controller.
    Connectors,
    /// The positions of a connector.
    Pins,
}

/// A column of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name in the newer generation of the schema.
    pub name: &'static str,
    pub(super) is_required: bool,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// An integer in this inclusive range.
    Integer(i32, i32),
    /// `1` or `J1`.
    Connector,
    /// Text of at most this many bytes.
    Text(usize),
    /// Text in which spaces are significant, as in ` °C`.
    Affix,
    Flag,
    Mac,
}

const ID: Kind = Kind::Integer(0, i32::MAX);
const TEXT: Kind = Kind::Text(255);
const AFFIX_BYTES_MAX: usize = 64;

const fn required(name: &'static str, kind: Kind) -> Column {
    Column {
        name,
        is_required: true,
        kind,
    }
}

const fn optional(name: &'static str, kind: Kind) -> Column {
    Column {
        name,
        is_required: false,
        kind,
    }
}

// The primary key comes first. Rows are stored by position: a column is only ever added at the end.
const DEVICE_TYPES: &[Column] = &[
    required("devicetypeid", ID),
    optional("typename", TEXT),
    optional("issensor", Kind::Flag),
    optional("iscontroller", Kind::Flag),
];
const DEVICE_TEMPLATES: &[Column] = &[
    required("devicetemplateid", ID),
    optional("name", TEXT),
    optional("model", TEXT),
    optional("devicetypeid", ID),
];
const DATAPOINTS: &[Column] = &[
    required("datapointid", ID),
    required("devicetemplateid", ID),
    // The metric name. The limit leaves room for an ID suffix.
    required("label", Kind::Text(100)),
    optional("dataencoding", Kind::Text(64)),
    optional("offset", Kind::Integer(0, 65_535)),
    optional("length", Kind::Integer(1, 8)),
    optional("decimals", Kind::Integer(0, 12)),
    optional("prepend", Kind::Affix),
    optional("append", Kind::Affix),
    optional("realtimechart", Kind::Text(64)),
    optional("historicalchart", Kind::Text(64)),
];
const DEVICES: &[Column] = &[
    required("deviceid", ID),
    optional("devicename", TEXT),
    optional("devicetemplateid", ID),
    optional("claimingcode", TEXT),
    optional("serialnumber", TEXT),
    optional("uuid", TEXT),
    optional("macaddress", Kind::Mac),
    optional("ipaddress", TEXT),
    optional("pcbversion", TEXT),
];
const CONNECTORS: &[Column] = &[
    required("connectorid", ID),
    required("controllerid", ID),
    required("connectornumber", Kind::Connector),
    optional("connectortypeid", ID),
];
const PINS: &[Column] = &[
    required("pinid", ID),
    required("connectorid", ID),
    required("position", Kind::Integer(0, 255)),
    optional("deviceid", ID),
];

impl Table {
    pub const ALL: [Self; 6] = [
        Self::DeviceTypes,
        Self::DeviceTemplates,
        Self::Datapoints,
        Self::Devices,
        Self::Connectors,
        Self::Pins,
    ];

    /// Returns the name in the newer generation of the schema.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DeviceTypes => "devicetypes",
            Self::DeviceTemplates => "devicetemplates",
            Self::Datapoints => "datapoints",
            Self::Devices => "devices",
            Self::Connectors => "connectors",
            Self::Pins => "pins",
        }
    }

    /// Parses a name from either schema generation, such as `devices` or `"VtDevice"."Device"`.
    pub fn parse(name: &str) -> Option<Self> {
        let name = normalize_identifier(name);
        let name = name.strip_suffix('s').unwrap_or(&name);
        let is_match = |table: &Self| table.name().strip_suffix('s') == Some(name);
        Self::ALL.into_iter().find(is_match)
    }

    /// Returns the columns, primary key first.
    pub const fn columns(self) -> &'static [Column] {
        match self {
            Self::DeviceTypes => DEVICE_TYPES,
            Self::DeviceTemplates => DEVICE_TEMPLATES,
            Self::Datapoints => DATAPOINTS,
            Self::Devices => DEVICES,
            Self::Connectors => CONNECTORS,
            Self::Pins => PINS,
        }
    }

    /// Returns the name of the primary key.
    pub fn key_column(self) -> &'static str {
        self.columns().first().map_or("id", |column| column.name)
    }

    /// Returns the table whose groups store this table's rows.
    #[must_use]
    pub const fn root(self) -> Self {
        match self {
            Self::DeviceTypes => Self::DeviceTypes,
            Self::DeviceTemplates | Self::Datapoints => Self::DeviceTemplates,
            Self::Devices | Self::Connectors | Self::Pins => Self::Devices,
        }
    }

    /// Finds a column by its name in either schema generation.
    pub fn column(self, name: &str) -> Option<&'static Column> {
        self.columns()
            .get(self.position(&normalize_identifier(name))?)
    }

    /// Returns the column index for a [`normalize_identifier`] name.
    pub(super) fn position(self, name: &str) -> Option<usize> {
        let name = if name == "id" {
            self.key_column()
        } else {
            name
        };
        self.columns().iter().position(|column| column.name == name)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Removes the differences between schema generations and tools: case, quotes, underscores and
/// qualifiers.
pub(super) fn normalize_identifier(name: &str) -> String {
    let unqualified = name.rsplit('.').next().unwrap_or_default();
    let alphanumeric = unqualified.chars().filter(|c| c.is_alphanumeric());
    alphanumeric.map(|c| c.to_ascii_lowercase()).collect()
}

/// A non-null value. The variant order is part of the storage format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cell {
    Integer(i32),
    Text(String),
    Flag(bool),
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(number) => number.fmt(f),
            Self::Text(text) => text.fmt(f),
            Self::Flag(flag) => flag.fmt(f),
        }
    }
}

impl Column {
    /// Parses a value of this column.
    pub(super) fn parse_cell(self, input: &str) -> Result<Option<Cell>, String> {
        let text = if self.kind == Kind::Affix {
            input
        } else {
            input.trim()
        };
        if text.is_empty() {
            return Ok(None);
        }

        let cell = match self.kind {
            Kind::Integer(min, max) => parse_integer(text, min, max),
            Kind::Connector => parse_integer(text.strip_prefix(['J', 'j']).unwrap_or(text), 0, 255),
            Kind::Text(max) => return parse_text(text, max).map(Some),
            Kind::Affix => return parse_text(text, AFFIX_BYTES_MAX).map(Some),
            Kind::Flag => match text.to_ascii_lowercase().as_str() {
                "true" | "t" | "yes" | "y" | "1" => Ok(Cell::Flag(true)),
                "false" | "f" | "no" | "n" | "0" => Ok(Cell::Flag(false)),
                _ => Err("true or false".to_owned()),
            },
            Kind::Mac => Mac::parse(text)
                .map(|mac| Cell::Text(mac.to_string()))
                .ok_or_else(|| "a MAC address like 02:00:5e:10:00:a1".to_owned()),
        };

        let mismatch = |expected| format!("`{}` is not {expected}", truncate_for_display(text));
        cell.map(Some).map_err(mismatch)
    }
}

fn parse_integer(text: &str, min: i32, max: i32) -> Result<Cell, String> {
    // Data frames write 5.0 in a column that has gaps.
    let parts = text.split_once(['.', ',']);
    let parts = parts.filter(|(_, rest)| matches!(*rest, "0" | "00"));
    let number = parts.map_or(text, |(number, _)| number).parse().ok();
    let number = number.filter(|number| (min..=max).contains(number));
    let expected = || format!("a whole number from {min} to {max}");
    number.map(Cell::Integer).ok_or_else(expected)
}

fn parse_text(text: &str, max_bytes: usize) -> Result<Cell, String> {
    if text.len() > max_bytes || text.contains(char::is_control) {
        return Err(format!(
            "can have at most {max_bytes} bytes, and no line breaks or other control characters"
        ));
    }
    Ok(Cell::Text(text.to_owned()))
}

/// A validated row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub table: Table,
    pub(super) cells: Vec<Option<Cell>>,
}

impl Row {
    pub fn id(&self) -> Id {
        self.integer(self.table.key_column()).unwrap_or_default()
    }

    pub fn integer(&self, column: &str) -> Option<i32> {
        match self.cell(column)? {
            Cell::Integer(number) => Some(*number),
            Cell::Text(_) | Cell::Flag(_) => None,
        }
    }

    pub fn text(&self, column: &str) -> Option<&str> {
        match self.cell(column)? {
            Cell::Text(text) => Some(text),
            Cell::Integer(_) | Cell::Flag(_) => None,
        }
    }

    /// Returns the MAC address of a device row.
    pub fn mac(&self) -> Option<Mac> {
        Mac::parse(self.text("macaddress")?)
    }

    /// Converts the row to a JSON object without nulls.
    pub fn to_json_object(&self) -> Map<String, Value> {
        let cells = self.table.columns().iter().zip(&self.cells);
        let to_field = |(column, cell): (&Column, &Option<Cell>)| {
            let value = match cell.as_ref()? {
                Cell::Integer(number) => Value::from(*number),
                Cell::Text(text) => Value::from(text.as_str()),
                Cell::Flag(flag) => Value::from(*flag),
            };
            Some((column.name.to_owned(), value))
        };
        cells.filter_map(to_field).collect()
    }

    fn cell(&self, column: &str) -> Option<&Cell> {
        self.cells.get(self.table.position(column)?)?.as_ref()
    }

    /// Makes a column null.
    pub fn clear(&mut self, column: &str) {
        let index = self.table.position(column);
        if let Some(cell) = index.and_then(|index| self.cells.get_mut(index)) {
            *cell = None;
        }
    }
}
