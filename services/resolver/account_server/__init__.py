"""An HTTP listener with the API of nats-account-server. Imported only if it is configured."""
