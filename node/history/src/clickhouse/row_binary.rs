//! The `RowBinary` format: little-endian numbers, and strings and arrays with a LEB128 length.

use crate::codec::varint::{Reader, VarintWrite as _};

pub fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_bytes(text.as_bytes());
}

/// A cursor over a response. Each method returns `None` if the value is incomplete.
#[derive(Debug)]
pub struct RowReader<'a>(Reader<'a>);

impl<'a> RowReader<'a> {
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(Reader(bytes))
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn f64(&mut self) -> Option<f64> {
        self.array().map(f64::from_le_bytes)
    }

    pub fn text(&mut self) -> Option<&'a str> {
        self.0.text()
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.take(N)?.try_into().ok()
    }
}
