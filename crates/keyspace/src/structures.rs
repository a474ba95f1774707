//! Data structures and algorithms that know nothing of keys and their types.
//!
//! | module | what it holds |
//! |---|---|
//! | `tree` | The B+ tree that holds every type of collection, and the search indexes |
//! | `glob`, `patterns`, `prefixes` | Matching a text against one pattern, many patterns or many prefixes |
//! | `geohash`, `trigonometry` | The mathematics of the geospatial commands |

pub(crate) mod geohash;
pub(crate) mod glob;
pub(crate) mod patterns;
pub(crate) mod prefixes;
pub(crate) mod tree;
pub(crate) mod trigonometry;
