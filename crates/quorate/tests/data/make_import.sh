#!/usr/bin/env bash
# Writes the data directory of a server into which an older binary imports a Redis: make_import.sh QUORATE FILE.tar.gz
set -euo pipefail
quorate=$1 out=$(realpath "$2") port=${PORT:-16379}
folder=$(mktemp -d)
cd "$folder"
redis-server --port $((port + 2)) --bind 127.0.0.1 --save '' --repl-diskless-sync-delay 0 >/dev/null &
redis=$!
"$quorate" serve --id 1 --data data --listen 127.0.0.1:$port --peers 1=127.0.0.1:$((port + 1)) --log-max 1MiB &
server=$!
until [ "$(redis-cli -p $port PING 2>/dev/null)" = PONG ]; do sleep 0.1; done
# A cluster is not new any more when its log has some entries.
for number in $(seq 150); do redis-cli -p $port SET "$number" x; done >/dev/null
redis-cli -p $port FLUSHALL
redis-cli -p $((port + 2)) SET copied 1
"$quorate" import redis://127.0.0.1:$((port + 2)) --servers 127.0.0.1:$port &
import=$!
until [ "$(redis-cli -p $port GET copied)" = 1 ]; do sleep 0.1; done
redis-cli -p $((port + 2)) SET followed 1
until [ "$(redis-cli -p $port GET followed)" = 1 ]; do sleep 0.1; done
kill $import $server
wait $server || true
kill $redis
rm -f data/owner.sock data/lock
tar --sort=name --owner=0 --group=0 -czf "$out" data
rm -r "$folder"
