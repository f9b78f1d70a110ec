//! Expands polygon terms with site names.
//!
//! The map shows a device without a position at its site, so a polygon must match it there. Records
//! do not contain site positions.

use super::{
    COMPOSED_LIMITS, Query, QueryError,
    groups::token_text,
    token::{Token, tokens},
};
use crate::{
    geo::{Polygon, Position},
    ids::Name,
};

impl Query {
    pub(crate) fn has_polygon(&self) -> bool {
        let tokens = tokens(&self.text).unwrap_or_default();
        tokens
            .iter()
            .any(|(_, token)| *token == Token::Word("polygon"))
    }

    /// Extends each `polygon:` term to devices without a position whose site is inside it. Calls
    /// `sites` only if the query has such a term.
    pub fn expand_sites(
        &self,
        sites: impl FnOnce() -> Vec<(Name, Position)>,
    ) -> Result<Self, QueryError> {
        let tokens = tokens(&self.text)?;
        let tokens: Vec<_> = tokens.into_iter().map(|(_, token)| token).collect();
        if !tokens.windows(3).any(|term| polygon(term).is_some()) {
            return Ok(self.clone());
        }

        let sites = sites();
        let mut texts = Vec::new();
        let mut rest = tokens.as_slice();
        while let Some((first, tail)) = rest.split_first() {
            let Some((corners, polygon)) = polygon(rest) else {
                texts.push(token_text(*first));
                rest = tail;
                continue;
            };

            let sites_in_polygon = sites
                .iter()
                .filter(|(_, position)| polygon.contains(*position));
            let names: Vec<_> = sites_in_polygon
                .map(|(name, _)| format!("\"{name}\""))
                .collect();
            let term = format!("polygon:\"{corners}\"");
            texts.push(if names.is_empty() {
                term
            } else {
                format!("({term} OR (NOT near:* AND site:({})))", names.join(" OR "))
            });
            rest = rest.get(3..).unwrap_or_default();
        }

        Self::parse_with_limits(&texts.join(" "), &COMPOSED_LIMITS)
    }
}

/// The polygon of the term that these tokens begin with.
fn polygon<'a>(tokens: &[Token<'a>]) -> Option<(&'a str, Polygon)> {
    if let [
        Token::Word("polygon"),
        Token::Symbol(":"),
        Token::Word(corners) | Token::Phrase(corners),
        ..,
    ] = *tokens
    {
        Some((corners, corners.parse().ok()?))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        device::{DeviceRecord, Kind},
        query::QueryableDevice,
        time::Timestamp,
    };

    #[test]
    fn a_polygon_takes_devices_by_their_position_or_else_by_that_of_their_site() {
        let sites = || vec![(Name::parse("hq").unwrap(), "1,-1".parse().unwrap())];
        let around_hq = "polygon:-2,0,0,0,0,2,-2,2";
        for (query, site, gps, expected) in [
            (around_hq, "hq", None, true),
            (around_hq, "lab", None, false),
            (around_hq, "lab", Some("1,-1"), true),
            (around_hq, "hq", Some("5,5"), false),
            ("-polygon:-2,0,0,0,0,2,-2,2 site:hq", "hq", None, false),
            ("NOT polygon:4,4,6,4,5,6 id:x", "hq", None, true),
        ] {
            let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
            record.attributes.site = Some(site.to_owned());
            record.attributes.location.gps = gps.map(|gps: &str| gps.parse().unwrap());

            let device = QueryableDevice {
                id: "x",
                record: &record,
                flapping: false,
            };
            let expanded = Query::parse(query).unwrap().expand_sites(sites).unwrap();
            assert_eq!(
                expanded.matches(&device),
                expected,
                "{expanded} {site} {gps:?}"
            );
        }
    }
}
