# Adds a daily, encrypted backup of all accounts to values.yaml (docs/howto/kubernetes.md#back-up-and-restore).
natsfleet:
  backup:
    schedule: "17 2 * * *"
    # Set this to your bucket, as in s3://backups/nats.
    location: ""
    # Has the key `passphrase`, and the AWS_* variables that the bucket needs.
    secretName: nats-backup
    # The flags of `natsfleet backup prune`. Without any, all runs stay.
    prune: --keep-last 7 --keep-within 30d

container:
  merge:
    envFrom:
      - secretRef: {name: {$tplYaml: '{{ required "give deploy/helm/backup.yaml after values.yaml" .Values.natsfleet.backup.secretName }}'}}

config:
  merge:
    fleet: {backup_grant: read, backup_interval: 24h}
