# Values for the official NATS chart (docs/howto/kubernetes.md). Push the image of deploy/Dockerfile to your registry, then:
#   helm install nats nats/nats -f deploy/helm/values.yaml --set container.image.registry=REGISTRY
# Put your own values into a second file. Helm replaces lists, so add your objects to `natsfleet.extraResources`.
container:
  image:
    repository: natsfleet
    tag: 1.2.0
  env:
    NATS_ROUTE_PASSWORD:
      valueFrom:
        secretKeyRef:
          name: &secret {$tplYaml: '{{ .Values.natsfleet.secretName | default (printf "%s-secrets" .Values.statefulSet.name) }}'}
          key: route-password
    NATS_SCRAPE_TOKEN:
      valueFrom:
        secretKeyRef: {name: *secret, key: scrape-token}
    # The image asks clients for this token, unless the configuration has other logins.
    NATS_TOKEN:
      $tplYaml: |
        {{- if eq (toString .Values.natsfleet.requireToken) "false" }}
        value: ""
        {{- else }}
        valueFrom:
          secretKeyRef:
            name: {{ .Values.natsfleet.secretName | default (printf "%s-secrets" .Values.statefulSet.name) }}
            key: client-token
        {{- end }}
  merge:
    securityContext: &restricted
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL]}
    # The chart's own timing keeps a pod that is healthy out of service for 10 to 20 s.
    startupProbe: {initialDelaySeconds: 1, periodSeconds: 1, failureThreshold: 900}
    readinessProbe: {initialDelaySeconds: 1, periodSeconds: 2, failureThreshold: 15}
  patch:
    - $tplYamlSpread: |
        {{- with .Values.natsfleet.backup.secretName }}
        - {op: add, path: /volumeMounts/-, value: {name: backup, mountPath: /var/run/backup, readOnly: true}}
        {{- end }}

# The image runs as user 10001, which must be able to write the volumes.
podTemplate:
  merge:
    metadata:
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: {$tplYaml: "{{ .Values.config.monitor.port | quote }}"}
        prometheus.io/scheme: {$tplYaml: '{{ ternary "https" "http" .Values.config.monitor.tls.enabled }}'}
    spec:
      securityContext:
        runAsUser: 10001
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
  patch:
    - $tplYamlSpread: |
        {{- with .Values.natsfleet.backup.secretName }}
        - {op: add, path: /spec/volumes/-, value: {name: backup, secret: {secretName: {{ quote . }}}}}
        {{- end }}

reloader:
  merge:
    securityContext: *restricted

# With the box, the chart adds a test pod that no value can fit to the restricted profile.
natsBox: {enabled: false}

config:
  cluster:
    enabled: true
    replicas: 3
    merge:
      # A pod also presents this login to the others. A login in `routeURLs` takes its place.
      authorization:
        user: {$tplYaml: '{{ .Values.config.cluster.routeURLs.user | default "route" | quote }}'}
        password: {$tplYaml: '{{ .Values.config.cluster.routeURLs.password | default "<< $NATS_ROUTE_PASSWORD >>" | quote }}'}
  jetstream: {enabled: true}
  merge:
    fleet:
      # The probes need no login, and Prometheus sends the token.
      console: {require_login: true, scrape_token: << $NATS_SCRAPE_TOKEN >>}

# The chart does not know these values. The templates in this file use them.
natsfleet:
  # A secret of your own, with the keys route-password, client-token and scrape-token. Without it, the first install
  # generates RELEASE-secrets. Argo CD and `helm template` need your own, because they cannot see the generated one.
  secretName: ""
  # With false, clients need only the logins that you configure, or none. The empty text stands for true, but is refused
  # for a running release whose clients need no token yet.
  requireToken: ""
  # The hook and the backup job run their commands in a pod of the cluster with `kubectl exec`, so they need no NATS login.
  kubectlImage: registry.k8s.io/kubectl:v1.34.3
  # When Argo CD runs the hook. Set PreSync after the first sync, which that would block because no pod runs yet.
  argoHook: PostSync
  backup:
    # deploy/helm/backup.yaml sets these.
    schedule: ""
    location: ""
    secretName: ""
    prune: ""
  hub:
    # deploy/helm/hub.yaml sets these.
    host: ""
    serviceType: ""
    serviceAnnotations: {}
  prometheusOperator:
    enabled: false
    # The labels by which your Prometheus selects its PodMonitors and rules.
    labels: {}
    # --set-file natsfleet.prometheusOperator.alerts=deploy/prometheus/alerts.yml
    alerts: ""
  extraResources: []
  check:
    $tplYaml: |
      {{- $own := .Values.natsfleet }}
      {{- $name := .Values.statefulSet.name | default (include "nats.fullname" .) }}
      {{- $set := lookup "apps/v1" "StatefulSet" (include "nats.namespace" .) $name }}
      {{- $running := $set | dig "spec" "replicas" 0 | int }}
      {{- $has_token := $set | dig "spec" "template" dict | toJson | contains "client-token" }}
      {{- if and $set (not $has_token) (eq (toString $own.requireToken) "") }}
      {{- fail "the running pods ask for no generated token; set natsfleet.requireToken to true once all clients have it, and to false until then or if you configure other logins" }}
      {{- end }}
      {{- $shrinks := gt $running (int .Values.config.cluster.replicas) }}
      {{- if and .Values.config.jetstream.enabled (not .Values.config.cluster.enabled) (gt $running 1) }}
      {{- fail "a cluster cannot become a single server; back its streams up, and restore them in a new release" }}
      {{- end }}
      {{- if gt $running (.Values.statefulSet.merge | default dict | dig "spec" "replicas" $running | int) }}
      {{- fail "statefulSet.merge would stop nodes that hold replicas; lower config.cluster.replicas instead" }}
      {{- end }}
      {{- if and $own.backup.location (not $own.backup.schedule) }}
      {{- fail "natsfleet.backup has a location and no schedule; give deploy/helm/backup.yaml after values.yaml" }}
      {{- end }}
      {{- if and $own.hub.host (not $own.hub.serviceType) }}
      {{- fail "natsfleet.hub has a host and no service; give deploy/helm/hub.yaml after values.yaml" }}
      {{- end }}
      {{- $first := .Values.extraResources | default list | first | default dict }}
      {{- $is_replaced := not (and (eq (len $first) 1) (contains "natsfleet.job" (toJson $first))) }}
      {{- if and $is_replaced (or $shrinks $own.backup.schedule $own.hub.serviceType $own.prometheusOperator.enabled $own.extraResources) }}
      {{- fail "your extraResources replace the objects for scaling, backups and scraping; move them to natsfleet.extraResources" }}
      {{- end }}
      {{- if and $is_replaced (not $own.secretName) }}
      {{- fail "your extraResources replace the generated secret; move them to natsfleet.extraResources, or set natsfleet.secretName" }}
      {{- end }}

extraResources:
  - $tplYamlSpread: |
      {{- define "natsfleet.metadata" }}
      name: {{ .name }}
      namespace: {{ include "nats.namespace" .root }}
      {{- with .annotations }}
      annotations: {{ toJson . }}
      {{- end }}
      {{- end }}

      {{- define "natsfleet.access" }}
      {{- $set := .root.Values.statefulSet.name }}
      - apiVersion: v1
        kind: ServiceAccount
        metadata: {{ include "natsfleet.metadata" . | nindent 4 }}
      - apiVersion: rbac.authorization.k8s.io/v1
        kind: Role
        metadata: {{ include "natsfleet.metadata" . | nindent 4 }}
        rules:
          - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $set }}], verbs: [get]}
          - {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
          - apiGroups: [""]
            resources: [pods/exec]
            verbs: [get, create]
            # kubectl may choose a pod that is about to go, so this also has the names beyond the new replica count.
            resourceNames: [{{ range until (add 32 .root.Values.config.cluster.replicas | int) }}{{ $set }}-{{ . }}, {{ end }}]
      - apiVersion: rbac.authorization.k8s.io/v1
        kind: RoleBinding
        metadata: {{ include "natsfleet.metadata" . | nindent 4 }}
        roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .name }}}
        subjects: [{kind: ServiceAccount, name: {{ .name }}, namespace: {{ include "nats.namespace" .root }}}]
      {{- end }}

      {{- define "natsfleet.job" }}
      backoffLimit: 2
      template:
        spec:
          restartPolicy: Never
          serviceAccountName: {{ .name }}
          imagePullSecrets: [{{ range .root.Values.global.image.pullSecretNames }}{name: {{ quote . }}}, {{ end }}]
          securityContext: {runAsUser: 10001, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: kubectl
              image: {{ .root.Values.natsfleet.kubectlImage | replace "registry.k8s.io" (.root.Values.global.image.registry | default "registry.k8s.io") }}
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
              command: [kubectl, exec, statefulset/{{ .root.Values.statefulSet.name }}, --container=nats, --, sh, -ec]
              args: [{{ toJson .script }}]
      {{- end }}

      {{- $set := .Values.statefulSet.name }}
      {{- $secret := .Values.natsfleet.secretName | default (printf "%s-secrets" $set) }}
      {{- if not .Values.natsfleet.secretName }}
      {{- $stored := lookup "v1" "Secret" (include "nats.namespace" .) $secret | dig "data" dict }}
      - apiVersion: v1
        kind: Secret
        metadata: {{ include "natsfleet.metadata" (dict "root" . "name" $secret "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 4 }}
        # A tool that renders without `lookup` gets an error, instead of new values that would split the cluster.
        immutable: true
        data:
          {{- range list "route-password" "client-token" "scrape-token" }}
          {{ . }}: {{ get $stored . | default (printf "t%s" (randAlphaNum 32) | b64enc) | quote }}
          {{- end }}
      {{- end }}

      {{- if and .Values.config.cluster.enabled .Values.config.jetstream.enabled }}
      {{- $replicas := int .Values.config.cluster.replicas }}
      {{- $keep := list }}
      {{- range until $replicas }}
      {{- $keep = append $keep (printf "%s%s-%d" $.Values.config.serverNamePrefix $set .) }}
      {{- end }}
      {{- $own := printf "%s%s-[0-9]*" .Values.config.serverNamePrefix $set }}
      {{- /* `--keep` also finishes an interrupted removal, but it would remove the nodes of other releases too. A pod
        that cannot list or remove the nodes refuses if its routes show that the cluster shrinks. */}}
      {{- $script := join "\n" (list
        `peers=$(natsfleet health --page /raftz | grep -o '"name": *"[^"]*"' | cut -d'"' -f4)`
        `if [ -n "$peers" ] && natsfleet admin --help | grep -q -e --keep; then`
        (printf `  if ! echo "$peers" | grep -qvx '%s'; then exec natsfleet admin remove --local --keep %s; fi` $own (join "," $keep))
        (printf `  surplus=$(printf '%%s\n' "$peers" "$SERVER_NAME" | grep -x '%s' | grep -vxF -e %s) || exit 0` $own (join " -e " $keep))
        "  exec natsfleet admin remove --local $surplus"
        "fi"
        (printf "if grep -q '[/@]%s-%d[.]' /etc/nats-config/nats.conf; then" $set $replicas)
        "  echo 'This pod cannot list or remove nodes. It needs JetStream, its monitoring port and release 1.2.0. Upgrade it first, and then lower the replica count.' >&2; exit 1"
        "fi") }}
      {{- $hook := dict "root" . "name" (printf "%s-scale" $set) "script" $script "annotations" (dict
        "helm.sh/hook" "pre-upgrade,pre-rollback"
        "argocd.argoproj.io/hook" .Values.natsfleet.argoHook
        "helm.sh/hook-weight" "-1"
        "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") }}
      {{- include "natsfleet.access" $hook }}
      {{- $_ := set $hook.annotations "helm.sh/hook-weight" "0" }}
      {{- $_ := set $hook.annotations "helm.sh/hook-output-log-policy" "hook-failed" }}
      - apiVersion: batch/v1
        kind: Job
        metadata: {{ include "natsfleet.metadata" $hook | nindent 4 }}
        spec:
          # kubectl can take a connection that breaks for a success, so a second run confirms the first.
          completions: 2
          {{- include "natsfleet.job" $hook | nindent 4 }}
      {{- end }}

      {{- with .Values.natsfleet.backup }}
      {{- if .schedule }}
      {{- $location := .location }}
      {{- if not (hasPrefix "s3://" $location) }}
      {{- fail "natsfleet.backup.location must name an S3 bucket, as in s3://backups/nats" }}
      {{- end }}
      {{- $_ := required "natsfleet.backup.secretName must name the secret with the passphrase" .secretName }}
      {{- $flags := printf "%s --passphrase-file /var/run/backup/passphrase" (squote $location) }}
      {{- $script := printf "natsfleet backup %s --local --all-accounts --verify" $flags }}
      {{- with .prune }}
      {{- $script = printf "%s\nnatsfleet backup prune %s %s" $script $flags (toStrings . | join " ") }}
      {{- end }}
      {{- $job := dict "root" $ "name" (printf "%s-backup" (trunc 45 $set | trimSuffix "-")) "script" $script }}
      {{- include "natsfleet.access" $job }}
      - apiVersion: batch/v1
        kind: CronJob
        metadata: {{ include "natsfleet.metadata" $job | nindent 4 }}
        spec:
          schedule: {{ quote .schedule }}
          concurrencyPolicy: Forbid
          jobTemplate:
            spec: {{ include "natsfleet.job" $job | nindent 8 }}
      {{- end }}
      {{- end }}

      {{- with .Values.natsfleet.hub }}
      {{- if .serviceType }}
      - apiVersion: v1
        kind: Service
        metadata: {{ include "natsfleet.metadata" (dict "root" $ "name" (printf "%s-sites" $set) "annotations" .serviceAnnotations) | nindent 4 }}
        spec:
          type: {{ .serviceType }}
          selector: {{ include "nats.selectorLabels" $ | nindent 6 }}
          ports:
            - {name: leafnodes, port: {{ $.Values.config.leafnodes.port }}, targetPort: leafnodes}
      {{- end }}
      {{- end }}

      {{- with .Values.natsfleet.prometheusOperator }}
      {{- if .enabled }}
      - apiVersion: monitoring.coreos.com/v1
        kind: PodMonitor
        metadata: {name: {{ $set }}, namespace: {{ include "nats.namespace" $ }}, labels: {{ toJson .labels }}}
        spec:
          selector:
            matchLabels: {{ include "nats.selectorLabels" $ | nindent 8 }}
          podMetricsEndpoints:
            - port: monitor
              interval: 10s
              authorization: {credentials: {name: {{ $secret }}, key: scrape-token}}
              scheme: {{ ternary "https" "http" $.Values.config.monitor.tls.enabled }}
              # The alerts expect this job name. Unlike its address, a pod's name survives a restart.
              relabelings:
                - {action: replace, targetLabel: job, replacement: natsfleet}
                - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      - apiVersion: monitoring.coreos.com/v1
        kind: PrometheusRule
        metadata: {name: {{ $set }}, namespace: {{ include "nats.namespace" $ }}, labels: {{ toJson .labels }}}
        spec: {{ required "add --set-file natsfleet.prometheusOperator.alerts=deploy/prometheus/alerts.yml" .alerts | nindent 4 }}
      {{- end }}
      {{- end }}

      {{- range .Values.natsfleet.extraResources }}
      - {{ toJson . }}
      {{- end }}
