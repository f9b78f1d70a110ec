use serde_json::json;

use crate::support::{Api, call};

const PATH: &str = "/api/v1/csv-preview";

#[tokio::test]
async fn a_csv_file_is_read_as_a_spreadsheet_saved_it() {
    let file = b"sep=;\r\nid;site\r\n\r\n'-1 ;\"K\xf6ln; Nord\"\r\n";
    let response = call(&Api::new().await.router, "POST", PATH, &[], file.as_slice()).await;
    let rows =
        json!([{"line": 2, "fields": ["id", "site"]}, {"line": 4, "fields": ["-1", "Köln; Nord"]}]);
    assert_eq!(response.json()["rows"], rows);
}

#[tokio::test]
async fn a_binary_or_oversized_csv_file_is_rejected() {
    for (file, status) in [
        (b"PK\x03\x04\x14\0\x06\0\xff".to_vec(), 400),
        (vec![b','; 20_000], 400),
        (vec![b'a'; 300_000], 413),
    ] {
        let response = call(&Api::new().await.router, "POST", PATH, &[], file).await;
        assert_eq!(response.status, status, "{response:?}");
    }
}
