//! What the server and the tools share: settings and messages as people read them, and access to files.

#![forbid(unsafe_code)]

pub mod address;
pub mod certificates;
pub mod clock;
pub mod cluster_key;
pub mod file_disk;
pub mod groups;
pub mod json;
pub mod log_output;
pub mod log_throttle;
pub mod open_files;
pub mod owner_path;
pub mod progress;
pub mod settings;
pub mod text_file;
pub mod units;
pub mod wording;
