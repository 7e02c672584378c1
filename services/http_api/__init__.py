"""The http_api role: publishes, requests, streams, buckets and consumers over HTTP (`docs/design/http-api.md`)."""
