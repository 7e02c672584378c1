"""What a user does with subjects, streams, buckets and consumers, for the HTTP API and the console."""
