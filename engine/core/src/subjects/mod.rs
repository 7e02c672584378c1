//! Subject syntax and the structures keyed by subject: sublists, mappings and permissions.

pub mod mapping;
pub mod permissions;
pub mod reserved;
pub mod site;
pub mod subject;
pub mod sublist;
pub(crate) mod table;
