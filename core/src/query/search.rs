//! Queries that are built from plain text and from IDs.

use super::Query;
use crate::ids::DeviceId;

/// Shadow fields are left out: they hold hashes and timestamps, which contain most short texts by chance.
const SEARCHED_FIELDS: [&str; 7] = ["id", "type", "site", "region", "zone", "group", "tags"];
/// Attributes can hold hashes too, so a shorter text must start a word.
const ATTRIBUTE_PART_CHARACTERS_MIN: usize = 5;
/// Each word is compared with every device ID.
const WORDS_MAX: usize = 8;

impl Query {
    /// Matches devices that have every word of `text` as a substring of a searched field. No character is special.
    pub fn search(text: &str) -> Result<Self, String> {
        let terms: Vec<_> = text.split_whitespace().map(substring_query).collect();
        if !(1..=WORDS_MAX).contains(&terms.len()) {
            return Err(format!(
                "a search must have 1 to {WORDS_MAX} words, but this one has {}",
                terms.len()
            ));
        }
        Self::try_from(terms.join(" AND ")).map_err(|error| error.cause)
    }

    /// Matches the devices with one of these IDs. Like every query, it ignores case.
    pub fn any_id(ids: &[DeviceId]) -> Result<Self, String> {
        let terms: Vec<_> = ids.iter().map(|id| format!("id:\"{id}\"")).collect();
        Self::try_from(terms.join(" OR ")).map_err(|error| error.cause)
    }
}

fn substring_query(text: &str) -> String {
    let escaped: String = text.chars().flat_map(|c| ['\\', c]).collect();
    let terms = SEARCHED_FIELDS.map(|field| format!("{field}:*{escaped}*"));
    let attribute_terms = if text.chars().count() < ATTRIBUTE_PART_CHARACTERS_MIN {
        format!(r"attributes:{escaped}* OR attributes:*\ {escaped}*")
    } else {
        format!("attributes:*{escaped}*")
    };
    format!("({} OR {attribute_terms})", terms.join(" OR "))
}
