//! Encodings shared by the whole crate: binary fields, NATS headers, timestamps and durations.

pub(crate) mod binary;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod pieces;
pub(crate) mod sorted_pages;
pub(crate) mod times;

/// For `skip_serializing_if`.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
