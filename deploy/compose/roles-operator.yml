# Operator mode with one container per role. List this file after operator.yml and roles.yml.
x-operator: &operator
  command: [-c, cluster/operator.conf]

services:
  n1-router: *operator
  n1-jetstream: *operator
  n1-monitor: *operator
  n1-http-api: *operator
  n1-resolver:
    <<: *operator
    extends: {file: deploy/compose/nodes.yml, service: n1}
    network_mode: service:n1
    depends_on: {n1: {condition: service_started, restart: true}}
    entrypoint: [natsfleet, resolver]
  n2-router: *operator
  n2-jetstream: *operator
  n2-monitor: *operator
  n2-http-api: *operator
  n2-resolver:
    <<: *operator
    extends: {file: deploy/compose/nodes.yml, service: n2}
    network_mode: service:n2
    depends_on: {n2: {condition: service_started, restart: true}}
    entrypoint: [natsfleet, resolver]
  n3-router: *operator
  n3-jetstream: *operator
  n3-monitor: *operator
  n3-http-api: *operator
  n3-resolver:
    <<: *operator
    extends: {file: deploy/compose/nodes.yml, service: n3}
    network_mode: service:n3
    depends_on: {n3: {condition: service_started, restart: true}}
    entrypoint: [natsfleet, resolver]
