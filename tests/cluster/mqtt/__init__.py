"""MQTT where it goes beyond nats-server and mosquitto, and where it meets other features."""
