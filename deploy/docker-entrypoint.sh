#!/bin/sh
# Flags, with or without the server's name before them, start the server. Any other command runs as it is.
case "${1:--}" in
    -* | help | version) ;;
    nats-server | /nats-server | /usr/local/bin/nats-server) shift ;;
    *) exec "$@" ;;
esac
exec natsfleet container "$@"
