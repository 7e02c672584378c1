# Makes the cluster of values.yaml a hub for edge sites (docs/howto/kubernetes.md#enrol-edge-sites).
natsfleet:
  hub:
    # Set this to the name at which the sites reach the service RELEASE-sites, as in hub.example.com.
    host: ""
    # That service has only the leafnode port, which admits only enrolled sites.
    serviceType: LoadBalancer
    serviceAnnotations: {}

container:
  env:
    NATSFLEET_HUB:
      $tplYaml: |
        value: "{{ required "set natsfleet.hub.host to the name that the sites dial" .Values.natsfleet.hub.host }}:{{ .Values.config.leafnodes.port }}"

config:
  leafnodes:
    enabled: true
    # The secret has tls.crt, tls.key and ca.crt, as cert-manager writes them. The certificate must name the host.
    tls: {enabled: true, secretName: nats-hub-tls}
    # Notice a silent site within 36 s.
    merge: {ping_interval: 12s, ping_max: 2}
  merge:
    fleet:
      reload_certificates: true
      # What each site has and may do.
      edge:
        ca_file: /etc/nats-certs/leafnodes/ca.crt
        publish: ["sites.{{site()}}.>"]
        subscribe: ["sites.{{site()}}.>"]
        streams:
          EVENTS: {subjects: ["events.{{site()}}.>"], max_age: 7d, hub: {num_replicas: 3}}
        buckets:
          settings: {mirror: {name: settings}, hub: {num_replicas: 3}}
