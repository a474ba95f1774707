//! The reply to a search or an aggregation. A command does not know the protocol of its client, and the reply
//! can be large. So it is built once, and gets the form of one protocol when it is sent.

use crate::values::reply::Reply;

/// The number of all hits or rows, and those on the page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hits {
    /// Counts also the hits that are not on the page.
    pub total: usize,
    /// One [`Reply::Pairs`] for each hit. Only RESP3 has their names, and the last pair.
    pub page: Vec<Reply>,
}

impl Hits {
    /// Adds a hit with those of these parts that it has.
    pub(crate) fn push<const PARTS: usize>(&mut self, parts: [(&'static str, Option<Reply>); PARTS]) {
        let mut pairs = Vec::with_capacity(2 * parts.iter().filter(|(_, part)| part.is_some()).count() + 2);
        for (name, part) in parts {
            if let Some(part) = part {
                pairs.extend([Reply::Status(name), part]);
            }
        }
        pairs.extend([Reply::Status("values"), Reply::Array(Vec::new())]);
        self.page.push(Reply::Pairs(pairs));
    }

    /// One array with the total and the parts of all hits.
    pub fn in_resp2(self) -> Reply {
        let mut flat = Vec::with_capacity(1 + 2 * self.page.len());
        flat.push(Reply::count(self.total));
        for hit in self.page {
            if let Reply::Pairs(mut pairs) = hit {
                pairs.pop();
                flat.extend(pairs.into_iter().skip(1).step_by(2));
            }
        }
        Reply::Array(flat)
    }

    /// A map, with a map for each hit.
    pub fn in_resp3(self) -> Reply {
        let pairs = [
            ("attributes", Reply::Array(Vec::new())),
            ("total_results", Reply::count(self.total)),
            ("format", Reply::other_status("STRING")),
            ("results", Reply::Array(self.page)),
            ("warning", Reply::Array(Vec::new())),
        ];
        Reply::Pairs(pairs.into_iter().flat_map(|(name, value)| [Reply::other_status(name), value]).collect())
    }
}
