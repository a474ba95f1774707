//! Shared code of the server and the tools: settings, log output, wording of messages, and access to files.
//!
//! | module | contents |
//! |---|---|
//! | [`settings`] | reads flags, environment variables and the file of `--config` |
//! | [`units`], [`address`] | parse sizes, durations, addresses, zones and node ids |
//! | [`text_file`] | reads files that people write, such as passwords |
//! | [`groups`] | the ports and directories of the groups of a sharded cluster |
//! | [`file_disk`] | a data directory in the real file system |
//! | [`owner_path`] | the path of the owner's socket in a data directory |
//! | [`open_files`] | the limit of open files, and the share that clients may use |
//! | [`certificates`], [`cluster_key`] | read and issue certificates |
//! | [`certificate_users`] | finds the user that a client certificate names |
//! | [`database_figures`] | what servers report about each database, and its sum for a cluster |
//! | [`top`] | what causes the work of the servers |
//! | [`index_figures`] | what servers report about search indexes |
//! | [`verdict`] | decides whether a group or a cluster is healthy |
//! | [`backup_ages`] | how old the latest backup and the latest verification are |
//! | [`log_output`], [`log_throttle`] | write log lines, and limit repeated warnings |
//! | [`progress`] | progress bars |
//! | [`wording`], [`json`] | format times, lists, sizes and replies |
//! | [`clock`] | the wall clock |

#![forbid(unsafe_code)]

pub mod address;
pub mod backup_ages;
pub mod certificate_users;
pub mod certificates;
pub mod clock;
pub mod cluster_key;
pub mod database_figures;
pub mod file_disk;
pub mod groups;
pub mod index_figures;
pub mod json;
pub mod log_output;
pub mod log_throttle;
pub mod open_files;
pub mod owner_path;
pub mod progress;
pub mod settings;
pub mod text_file;
pub mod top;
pub mod units;
pub mod verdict;
pub mod wording;
