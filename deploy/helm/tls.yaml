# Adds TLS for clients and routes to values.yaml (docs/howto/kubernetes.md#tls).
# The secret has tls.crt, tls.key and ca.crt, as cert-manager writes them.
tlsCA: {enabled: true, secretName: nats-tls}

config:
  # The chart's reloader sends SIGHUP, which fails while another change waits for a restart.
  merge:
    fleet: {reload_certificates: true}
  nats:
    tls: {enabled: true, secretName: nats-tls}
  cluster:
    tls: {enabled: true, secretName: nats-tls}
