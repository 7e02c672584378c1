"""MQTT scenarios with unmodified clients: 3.1.1 also on nats-server, and 5 also on mosquitto."""
