"""Converts between structs and JSON with the rules and the error messages of Go's `encoding/json`."""
