"""The JetStream API: routing, validation and handling of `$JS.API` requests."""
