//! Statements and row formats of the ClickHouse backend, without I/O. The SQL is in the folder `sql`
//! of this crate.

pub mod erase;
pub mod maintain;
mod read;
mod row_binary;
mod rows;
mod statement;

pub use self::{
    read::ReadStep,
    row_binary::{RowReader, put_text},
    rows::Rows,
    statement::Statement,
};
