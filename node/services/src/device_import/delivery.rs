//! Tracks whether the keys of an import have reached its caller.
//!
//! A receipt counts the pages that were downloaded without a gap. After a complete download, it is
//! deleted or expires with the import. Otherwise it outlasts the import, as evidence of lost keys.

use std::ops::Range;

use umbel_core::{certificates::LONG_VALIDITY, time::Timestamp};

use super::{ImportStore, describe, internal_error, retry, store::Record};
use crate::error::ServiceError;

fn receipt_key(id: &str) -> String {
    format!("device-import/{id}/receipt")
}

/// No certificate of the import is valid after this time.
fn receipt_expiry(record: &Record) -> Timestamp {
    record.import.expires_at.0 + LONG_VALIDITY * 3
}

impl ImportStore {
    pub(super) async fn open_receipt(&self, record: &Record) -> Result<(), ServiceError> {
        let key = receipt_key(&record.import.id);
        retry(|| self.swap(&key, None, "0", receipt_expiry(record))).await
    }

    /// Records that the caller got every key of these pages. A failure must not block the download.
    pub async fn record_download(&self, id: &str, pages: Range<usize>) {
        if let Err(error) = Box::pin(self.extend_receipt(id, pages)).await {
            tracing::warn!(import = %id, error = describe(&error), "cannot record a download of keys: a repeated import may issue them again");
        }
    }

    async fn extend_receipt(&self, id: &str, pages: Range<usize>) -> Result<(), ServiceError> {
        let downloaded_pages = self.downloaded_pages(id).await?;
        let Some(downloaded_pages) =
            downloaded_pages.filter(|count| (pages.start..=pages.end).contains(count))
        else {
            return Ok(());
        };

        let record = self.record(id).await?;
        let is_complete = pages.end == record.certificate_pages && !record.import.state.is_active();
        let expires_at = if is_complete {
            record.import.expires_at.0
        } else {
            receipt_expiry(&record)
        };
        let expected = Some(downloaded_pages.to_string());
        self.swap(
            &receipt_key(id),
            expected,
            &pages.end.to_string(),
            expires_at,
        )
        .await
    }

    /// Treats a deletion after a complete download as confirmation that the keys are saved.
    pub(super) async fn close_receipt(&self, record: &Record) -> Result<(), ServiceError> {
        let id = &record.import.id;
        if self.downloaded_pages(id).await? == Some(record.certificate_pages) {
            self.delete_page(receipt_key(id)).await?;
        }
        Ok(())
    }

    /// Whether the keys of any caller's import were saved, or this caller can still download them.
    pub(super) async fn are_keys_available(&self, id: &str) -> Result<bool, ServiceError> {
        let is_own = self.list().await?.iter().any(|import| import.id == id);
        Ok(is_own || self.downloaded_pages(id).await?.is_none())
    }

    async fn downloaded_pages(&self, id: &str) -> Result<Option<usize>, ServiceError> {
        let receipt = self.read(&receipt_key(id)).await?;
        receipt
            .map(|text| text.parse::<usize>().map_err(internal_error))
            .transpose()
    }
}
