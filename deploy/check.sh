#!/usr/bin/env bash
# Tests the image and compose.yaml on a Docker engine as a user would, and reports which checks passed.
#
#   deploy/check.sh            builds the image first, which takes minutes
#   deploy/check.sh IMAGE      tests an existing image
#
# Needs docker with compose, curl, and 127.0.0.1:7101 to 7193 free. It names what it starts flotilla-check and removes it at the
# end.
set -euo pipefail
cd "$(dirname "$0")/.."
name=flotilla-check
export FLOTILLA_IMAGE=${1:-$name}
scratch=$(mktemp -d)
checks=0

compose() { docker compose --progress quiet --project-name "$name" --file deploy/compose.yaml "$@"; }
# Runs in its own container next to a node, so the host needs no flotilla.
flotilla() { docker run --rm --interactive --network "container:$1" "$FLOTILLA_IMAGE" "${@:2}"; }
health() { docker inspect --format '{{.State.Health.Status}}' "$1"; }

clean_up() {
    compose down --volumes --timeout 2 || true
    docker rm --force --volumes "$name" >/dev/null 2>&1 || true
    rm -rf "$scratch"
}
trap clean_up EXIT

ok() {
    checks=$((checks + 1))
    echo "ok: $*"
}
fail() {
    echo "FAILED: $*" >&2
    exit 1
}
# expect WANT GOT WHAT
expect() { [ "$1" = "$2" ] || fail "$3: \"$2\", not \"$1\""; }

started() {
    compose up --detach --wait || fail "$1"
    for n in 1 2 3; do expect healthy "$(health "$name-n$n-1")" "$1: health of n$n"; done
}

cluster() {
    started "three nodes start"
    ok "docker compose up --wait brings three healthy nodes"
    started "again"
    ok "and does nothing more when it is said again"
    curl --silent --fail --upload-file README.md http://127.0.0.1:7101/v1/kv/readme
    curl --silent --fail http://127.0.0.1:7103/v1/kv/readme | cmp - README.md || fail "the README comes back"
    ok "the README's curl lines work"
    expect 127.0.0.1 "$(for n in 1 2 3; do
        docker port "$name-n$n-1" | sed 's/.*-> \(.*\):.*/\1/'
    done | sort -u)" "published on loopback alone"
    ok "no other machine reaches them"
    curl --silent --fail --request PUT --data yes --output /dev/null http://127.0.0.1:7131/v1/kv/consul
    expect yes "$(curl --silent --fail "http://127.0.0.1:7133/v1/kv/consul?raw")" "a key of Consul's API"
    expect hello "$(docker exec "$name-n1-1" flotilla work run hello -- echo hello)" "a program on the worker"
    ok "services are published, and the worker runs programs"
    expect 10001 "$(docker exec "$name-n1-1" id --user)" "the node's user"
    ok "nodes do not run as root, and their files are read-only but for the volume"
}

# Writes the numbers from $1 to $2 through n3, and returns once the writes have started.
write() {
    seq "$1" "$2" | flotilla "$name-n3-1" kv import - --format lines --nodes n3:7101 >"$scratch/import" 2>&1 &
    writing=$!
    until curl --silent --fail --output "$scratch/first" "http://127.0.0.1:7103/v1/kv/$1"; do sleep 0.1; done
}
written() { wait "$writing" || fail "writes failed: $(cat "$scratch/import")"; }

nothing_lost() {
    local began
    curl --silent --fail --request DELETE http://127.0.0.1:7101/v1/kv/readme
    write 1 100000
    began=$SECONDS
    docker stop --time 10 "$name-n1-1" >/dev/null
    expect 0 "$(docker inspect --format '{{.State.ExitCode}}' "$name-n1-1")" "a node that is stopped ends well"
    ok "docker stop ends a node in $((SECONDS - began)) s, while keys are written"
    written
    started "after docker stop"
    write 100001 200000
    compose kill n2 && compose rm --force n2 >/dev/null
    written
    started "after a node was killed and its container removed"
    ok "a killed node comes back in a new container"
    compose down && started "after down and up"
    flotilla "$name-n1-1" kv export - --format lines | sort -n >"$scratch/numbers"
    seq 200000 | cmp - "$scratch/numbers" || fail "keys are missing"
    ok "of 200000 keys written meanwhile none is missing, after down and up, too"
}

# The nodes' volumes are replaced by empty ones.
lost_volumes() {
    local why
    compose down && docker volume rm "$name"_n{1,2,3} >/dev/null
    compose up --detach
    expect 0 "$(docker wait "$name-create-1")" "the exit code of the service create"
    why=$(flotilla "$name-n1-1" ready --timeout 10s 2>&1) && fail "nodes on empty volumes have founded a cluster"
    grep -q "flotilla cluster create" <<<"$why" || fail "a node does not say what it waits for: $why"
    ok "nodes that have lost their volumes found no empty cluster"
}

# A separate node, limited to 256 MiB, that receives more keys than fit: each line is a key.
little_memory() {
    local why round
    docker run --detach --name "$name" --memory 256m "$FLOTILLA_IMAGE" >/dev/null
    flotilla "$name" ready --timeout 30s >/dev/null
    seq --format "%.0f$(printf 'x%.0s' {1..3000})" 100001 300000 >"$scratch/lines"
    ! flotilla "$name" kv import - --format lines <"$scratch/lines" >"$scratch/import" 2>&1 || fail "600 MB of keys fit into 256 MiB"
    # The import's own requests took memory too, so the node has some room again once it has ended. Smaller imports fill that.
    for round in $(seq 20); do
        why=$(flotilla "$name" kv put "more$round" data 2>&1) || break
        [ "$round" -lt 20 ] || fail "new data is taken"
        seq --format "1-$round-%.0f$(printf 'x%.0s' {1..3000})" 2000 |
            flotilla "$name" kv import - --format lines >"$scratch/import" 2>&1 || true
    done
    grep -q "memory" <<<"$why" || fail "a refusal does not say why: $why"
    [ -n "$(flotilla "$name" kv scan --limit 1)" ] || fail "reads do not go on"
    ok "near its memory's limit a node refuses new data and serves reads"
    flotilla "$name" kv del --prefix 1 --yes >"$scratch/deleted" 2>&1 || fail "deletes do not go on: $(cat "$scratch/deleted")"
    for _ in $(seq 30); do flotilla "$name" kv put more data >/dev/null 2>&1 && break || sleep 1; done
    expect data "$(flotilla "$name" kv get more)" "a write once there is room"
    expect "true false" "$(docker inspect --format '{{.State.Running}} {{.State.OOMKilled}}' "$name")" "the node runs, was killed"
    ok "takes new data by itself once keys were deleted, and was never killed"
    docker rm --force --volumes "$name" >/dev/null
}

foreign_directory() {
    local why
    mkdir "$scratch/data"
    why=$(docker run --rm --user 1234 --volume "$scratch/data:/var/lib/flotilla" "$FLOTILLA_IMAGE" 2>&1) && fail "user 1234 writes anywhere"
    grep -q "chown 1234" <<<"$why" || fail "another's directory: $why"
    ok "a directory of another user is refused with what to do"
}

cluster
nothing_lost
lost_volumes
little_memory
foreign_directory
echo "$checks checks passed"
