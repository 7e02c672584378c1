# Values for the official NATS chart. Push the image of deploy/Dockerfile to your registry, then:
#   helm install nats nats/nats -f deploy/helm/values.yaml --set container.image.registry=REGISTRY
container:
  image:
    repository: natsfleet
    tag: 1.1.0

# The image runs as user 10001, which must be able to write the volumes.
podTemplate:
  merge:
    spec:
      securityContext: {runAsUser: 10001, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch}

config:
  cluster: {enabled: true, replicas: 3}
  jetstream: {enabled: true}
