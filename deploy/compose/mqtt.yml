# MQTT at the edge site, and an example device:
# docker compose -f docker-compose.yml -f deploy/compose/mqtt.yml --profile edge up
services:
  edge:
    ports: ["127.0.0.1:1883:1883"]
    volumes: ["./deploy/compose/mqtt/listener.conf:/etc/natsfleet/site/mqtt.conf:ro"]
  edge-device:
    profiles: [edge]
    image: ${MOSQUITTO_IMAGE:-eclipse-mosquitto:2.0}
    depends_on: {edge: {condition: service_healthy}}
    entrypoint: [sh, /example/device]
    environment: {MQTT_HOST: edge, NATS_TOKEN: "${NATS_TOKEN:-}"}
    volumes: ["./deploy/compose/mqtt:/example:ro"]
    restart: unless-stopped
