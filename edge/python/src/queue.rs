//! The disk queue and its items.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use pyo3::{prelude::*, types::PyDict};
use umbel_edge::{Kind, Overflow};

use crate::{
    convert::{invalid, json, parse, raise},
    wait::without_gil,
};

#[pyclass(frozen, module = "umbel_edge._native")]
pub(crate) struct Item(umbel_edge::Item);

#[pymethods]
impl Item {
    #[staticmethod]
    fn event(json: String) -> PyResult<Self> {
        umbel_edge::Item::event(parse(&json)?)
            .map(Self)
            .map_err(raise)
    }

    #[staticmethod]
    fn telemetry(json: String) -> PyResult<Self> {
        umbel_edge::Item::telemetry(parse(&json)?)
            .map(Self)
            .map_err(raise)
    }

    #[staticmethod]
    fn report(shadow: Option<String>, json: String) -> PyResult<Self> {
        let item = umbel_edge::Item::report(shadow.as_deref(), parse(&json)?);
        item.map(Self).map_err(raise)
    }

    #[staticmethod]
    fn message(topic: String, payload: &[u8]) -> PyResult<Self> {
        umbel_edge::Item::message(&topic, payload)
            .map(Self)
            .map_err(raise)
    }
}

/// An item in a queue.
#[pyclass(frozen, module = "umbel_edge")]
pub(crate) struct Entry(umbel_edge::Entry);

#[pymethods]
impl Entry {
    #[getter]
    fn id(&self) -> &str {
        &self.0.id
    }

    #[getter]
    fn kind(&self) -> &'static str {
        match self.0.kind {
            Kind::Event => "event",
            Kind::Telemetry => "telemetry",
            Kind::Report => "report",
            Kind::Message | _ => "message",
        }
    }

    #[getter]
    fn topic(&self) -> Option<&str> {
        self.0.topic.as_deref()
    }

    #[getter]
    fn payload(&self) -> &[u8] {
        &self.0.payload
    }

    #[getter]
    fn queued_at(&self) -> SystemTime {
        self.0.queued_at.max(SystemTime::UNIX_EPOCH)
    }

    fn __repr__(&self) -> String {
        let bytes = self.0.payload.len();
        format!("<Entry {} {}, {bytes} bytes>", self.kind(), self.0.id)
    }
}

/// The attributes of `umbel_edge.Limits`.
#[derive(FromPyObject)]
pub(crate) struct Limits {
    max_bytes: u64,
    max_items: Option<u64>,
    max_age: Option<Duration>,
    overflow: String,
}

impl Limits {
    pub(crate) fn into_validated(self) -> PyResult<umbel_edge::Limits> {
        let mut limits = umbel_edge::Limits::default();
        limits.max_bytes = self.max_bytes;
        limits.max_items = self.max_items;
        limits.max_age = self.max_age;
        limits.overflow = serde_json::from_value(self.overflow.into())
            .map_err(|error| invalid(format_args!("overflow: {error}")))?;
        Ok(limits)
    }
}

#[pyclass(frozen, module = "umbel_edge._native")]
pub(crate) struct Queue(pub(crate) umbel_edge::Queue);

#[pymethods]
impl Queue {
    #[new]
    fn new(py: Python<'_>, file: PathBuf) -> PyResult<Self> {
        without_gil(py, || umbel_edge::Queue::open(file)).map(Self)
    }

    fn push(&self, py: Python<'_>, items: Vec<Py<Item>>) -> PyResult<Vec<String>> {
        let items = unwrap_items(&items);
        without_gil(py, || self.0.push_all(&items))
    }

    fn peek(&self, py: Python<'_>, count: usize, max_bytes: usize) -> PyResult<Vec<Entry>> {
        let entries = without_gil(py, || self.0.peek(count, max_bytes))?;
        Ok(entries.into_iter().map(Entry).collect())
    }

    fn remove(&self, py: Python<'_>, entries: Vec<Py<Entry>>) -> PyResult<()> {
        let entries: Vec<_> = entries.iter().map(|entry| entry.get().0.clone()).collect();
        without_gil(py, || self.0.remove(&entries))
    }

    fn reject(&self, py: Python<'_>, entry: &Entry, reason: String) -> PyResult<()> {
        without_gil(py, || self.0.reject(&entry.0, &reason))
    }

    fn dead_letters(&self, py: Python<'_>) -> PyResult<Vec<(Entry, String)>> {
        let letters = without_gil(py, || self.0.dead_letters())?.into_iter();
        Ok(letters
            .map(|dead| (Entry(dead.entry), dead.reason))
            .collect())
    }

    fn retry_dead_letters(&self, py: Python<'_>) -> PyResult<u64> {
        without_gil(py, || self.0.retry_dead_letters())
    }

    fn clear_dead_letters(&self, py: Python<'_>) -> PyResult<u64> {
        without_gil(py, || self.0.clear_dead_letters())
    }

    fn limits<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let limits = without_gil(py, || self.0.limits())?;
        let refuses = limits.overflow == Overflow::RefuseNew;
        let members = PyDict::new(py);
        members.set_item("max_bytes", limits.max_bytes)?;
        members.set_item("max_items", limits.max_items)?;
        members.set_item("max_age", limits.max_age)?;
        members.set_item(
            "overflow",
            if refuses { "refuse_new" } else { "drop_oldest" },
        )?;
        Ok(members)
    }

    fn set_limits(&self, py: Python<'_>, limits: Limits) -> PyResult<()> {
        let limits = limits.into_validated()?;
        without_gil(py, || self.0.set_limits(&limits))
    }

    fn stats(&self, py: Python<'_>) -> PyResult<String> {
        json(&without_gil(py, || self.0.stats())?)
    }
}

pub(crate) fn unwrap_items(items: &[Py<Item>]) -> Vec<umbel_edge::Item> {
    items.iter().map(|item| item.get().0.clone()).collect()
}
