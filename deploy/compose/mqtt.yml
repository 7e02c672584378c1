# MQTT at the edge site, and an example device:
# docker compose -f docker-compose.yml -f deploy/compose/mqtt.yml --profile edge up
services:
  edge:
    command: [-c, "edge/edge-mqtt${NATS_TOKEN:+-token}.conf"]
    environment: {MQTT_LISTEN: "0.0.0.0:1883"}
    ports: ["127.0.0.1:1883:1883"]
  edge-device:
    profiles: [edge]
    image: ${MOSQUITTO_IMAGE:-eclipse-mosquitto:2.0}
    depends_on:
      edge: {condition: service_healthy}
      edge-streams: {condition: service_completed_successfully}
    entrypoint: [sh, /edge/device]
    environment: {MQTT_HOST: edge, NATS_TOKEN: "${NATS_TOKEN:-}"}
    volumes: ["./deploy/edge:/edge:ro"]
    restart: unless-stopped
