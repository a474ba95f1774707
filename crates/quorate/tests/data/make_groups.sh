#!/usr/bin/env bash
# Writes the data directories and a backup of two groups with an older binary: make_groups.sh QUORATE FILE.tar.gz
set -euo pipefail
quorate=$1 out=$(realpath "$2") port=${PORT:-16379}
folder=$(mktemp -d)
cd "$folder"
keys=(b a)
servers=()
for group in 1 2; do
    "$quorate" serve --id 1 --data data --listen "127.0.0.1:$port" --peers "1=127.0.0.1:$((port + 1))" --log-max 1MiB --groups 2 --group $group &
    servers+=($!)
    until [ "$(redis-cli -p $((port + 10 * group)) SET "${keys[group - 1]}" "size " 2>/dev/null)" = OK ]; do sleep 0.1; done
done
"$quorate" backup --servers "127.0.0.1:$port" --groups 2 --out backup.snap
for group in 1 2; do
    redis-cli -p $((port + 10 * group)) EVAL "return redis.call('APPEND', ARGV[1], redis.call('DBSIZE'))" 0 "${keys[group - 1]}"
done
kill "${servers[@]}"
wait
rm -f data/*/owner.sock data/*/lock
tar --sort=name --owner=0 --group=0 -czf "$out" -- *
rm -r "$folder"
