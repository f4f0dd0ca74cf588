# Solutions to the exercises in docs/learn. learn.rs runs the section `prelude`, a page's commands, and then the page's section.

## prelude
export FLOTILLA_NODES=127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103
# The check exits with 1 because of the answer: not because it is misused, or cannot reach the cluster.
unsolved() {
    local code=0 output
    output=$("$@") || code=$?
    echo "$output"
    [[ $code == 1 && -n $output ]]
}
solved() { "$@"; }
# For a state that takes a moment to arrive.
await() { until "$@" >/dev/null; do sleep 0.2; done; }
# On a busy machine, an election can outlast a command's timeout.
flotilla() {
    case "$*" in
    'kv get '*) until command flotilla "$@"; do sleep 0.2; done ;;
    'lab test raft-'*--scenario*) command flotilla "${@:1:3}" --startup-timeout 60 --convergence-timeout 60 "${@:4}" ;;
    # The directed scenarios would outlast a page's time. The workbench's own tests run them on the same node.
    'lab test raft-'*) flotilla "${@:1:3}" --scenario basic "${@:4}" ;;
    *) command flotilla "$@" ;;
    esac
}
play() { curl -d "node=$1&do=$2" http://127.0.0.1:7102/console/play; }

## leader
curl http://127.0.0.1:7102/v1/cluster | grep '"leader":[23]'
unsolved flotilla lab exercise leader
await flotilla kv put survivor yes
solved flotilla lab exercise leader
play 1 resume
flotilla ready --timeout 50s

## rpc
unsolved flotilla lab exercise rpc first
curl -d apple $url/basket
unsolved flotilla lab exercise rpc first
flotilla kv del basket
curl -d apple -H 'Idempotency-Key: second' $url/basket
solved flotilla lab exercise rpc second

## linearizability
unsolved flotilla check history.jsonl
sed -i '2{s/2000/3000/;h;d};3{s/3000/2000/;G}' history.jsonl
solved flotilla check history.jsonl

## raft
unsolved flotilla lab exercise raft --faults 'write, isolate leader and write isolated, heal'
solved flotilla lab exercise raft --faults 'write, isolate leader and write isolated and write isolated and write isolated, write, heal'

## snapshots
unsolved flotilla lab exercise snapshots --faults 'write, crash follower, snapshot, restart'
solved flotilla lab exercise snapshots --faults 'write, crash follower, crash follower, snapshot, restart'

## paxos
unsolved flotilla lab exercise paxos --faults 'write, crash leader'
solved flotilla lab exercise paxos --faults 'write, crash leader, write, crash leader, write'

## heartbeats
unsolved flotilla lab exercise heartbeats --quorum majority
unsolved flotilla lab exercise heartbeats --priorities 1,1,9,1,1
solved flotilla lab exercise heartbeats --quorum majority --priorities 1,1,9,1,1

## gossip
unsolved flotilla lab exercise gossip
solved flotilla lab exercise gossip --fan-out 3 --interval 50

## broadcast
unsolved flotilla lab test broadcast --nodes 5 --loss 0.2 -- python3 node.py
python3 - <<'END'
node = open("node.py").read()
node = node.replace("peers = []", "seen = set()\npeers = []", 1)
node = node.replace("    # Add your own", '''    elif body["type"] == "topology":
        reply(message, {"type": "topology_ok"})
    elif body["type"] == "broadcast":
        seen.add(body["message"])
        reply(message, {"type": "broadcast_ok"})
    elif body["type"] == "read":
        reply(message, {"type": "read_ok", "messages": list(seen)})
    elif body["type"] == "gossip":
        seen.update(body["messages"])
    # Add your own''')
node = node.replace("\n\ndef keep_ticking", '''    for peer in peers:
        send(peer, {"type": "gossip", "messages": list(seen)})

def keep_ticking''')
open("node.py", "w").write(node)
END
solved flotilla lab test broadcast --nodes 5 --loss 0.2 -- python3 node.py

## own-raft
flotilla lab starter >node.py
unsolved flotilla lab test raft-election -- python3 node.py
cp raft.py node.py
solved flotilla lab test raft-election -- python3 node.py

## own-raft-log
flotilla lab starter >node.py
unsolved flotilla lab test raft-log -- python3 node.py
cp raft.py node.py
solved flotilla lab test raft-log -- python3 node.py

## own-raft-commit
flotilla lab starter >node.py
unsolved flotilla lab test raft-log --scenario figure-8 -- python3 node.py
cp raft.py node.py
solved flotilla lab test raft-log --scenario figure-8 -- python3 node.py slow=2

## own-raft-persistence
flotilla lab starter >node.py
unsolved flotilla lab test raft-persistence -- python3 node.py
cp raft.py node.py
solved flotilla lab test raft-persistence -- python3 node.py

## own-raft-compaction
flotilla lab starter >node.py
unsolved flotilla lab test raft-compaction -- python3 node.py
cp raft.py node.py
solved flotilla lab test raft-compaction -- python3 node.py

## own-raft-kv
flotilla lab starter >node.py
unsolved flotilla lab test raft-kv -- python3 node.py
cp raft.py node.py
solved flotilla lab test raft-kv -- python3 node.py

## cap
unsolved flotilla lab exercise cap
flotilla kv put weather sunny
await curl 'http://127.0.0.1:7103/v1/kv/weather?consistency=stale'
unsolved flotilla lab exercise cap
play 3 cut-off
await flotilla kv put weather rainy --nodes 127.0.0.1:7101
solved flotilla lab exercise cap
play 3 rejoin
flotilla ready --timeout 50s

## vector-clocks
unsolved flotilla lab exercise vector-clocks
solved flotilla lab exercise vector-clocks --writes 8

## clocks
unsolved flotilla lab exercise clocks
solved flotilla lab exercise clocks --request-delay 900 --reply-delay 10

## replicas
unsolved flotilla lab exercise replicas
unsolved flotilla lab exercise replicas --reads leader
solved flotilla lab exercise replicas --reads read-your-writes

## hashing
unsolved flotilla lab exercise hashing
solved flotilla lab exercise hashing --virtual-nodes 500

## sharding
unsolved flotilla lab exercise sharding
flotilla shard move 247 --to 2
flotilla shard wait
await flotilla lab exercise sharding
solved flotilla lab exercise sharding

## two-phase-commit
book='"then":[{"op":"put","key":"lab/seat","value":"ada"},{"op":"put","key":"lab/ticket","value":"ada"}]'
unsolved flotilla lab exercise two-phase-commit 'no JSON'
unsolved flotilla lab exercise two-phase-commit '{"if":[{"key":"lab/seat","exists":false}],'"$book}"
solved flotilla lab exercise two-phase-commit '{"if":[{"key":"lab/seat","exists":false},{"key":"lab/ticket","exists":false}],'"$book}"

## locks
old=$(flotilla lock printer -- printenv FLOTILLA_FENCING_TOKEN)
unsolved flotilla lab exercise locks "$old"
unsolved flotilla lock printer -- flotilla lab exercise locks "$old"
export -f solved
flotilla lock printer -- bash -c '
solved flotilla lab exercise locks $FLOTILLA_FENCING_TOKEN'

## discovery
unsolved flotilla lab exercise discovery
curl -X PUT -d '{"address":"127.0.0.1","port":7103,"ttl_ms":3600000}' $api/registry/shop/b
until flotilla lab exercise discovery; do curl 'http://127.0.0.1:7141/healthz' 'http://127.0.0.1:7141/healthz'; done
solved flotilla lab exercise discovery

## messaging
unsolved flotilla lab exercise messaging
flotilla topic consume orders --group shipping --count 2
solved flotilla lab exercise messaging

## mapreduce
unsolved flotilla lab exercise mapreduce counts
flotilla mapreduce run --map "awk '{ for (i = 1; i <= NF; i++) print length(\$i) }'" --reduce 'uniq -c' --input hamlet --output lengths
solved flotilla lab exercise mapreduce lengths

## streams
unsolved flotilla lab exercise streams
flotilla stream stop sales
sed 's/name="sales"/name="shops"\nkey="shop"/' sales.toml >shops.toml
flotilla stream run shops.toml --batch
solved flotilla lab exercise streams

## files
unsolved flotilla lab exercise files
head -c 8388609 /dev/zero >three
flotilla file put three course/
solved flotilla lab exercise files

## logs
unsolved flotilla lab exercise logs
echo '{"level":"error","msg":"order 7 lost"}' | flotilla send-logs --host van --program shop
solved flotilla lab exercise logs

## cron
unsolved flotilla lab exercise cron
flotilla schedule add flaky --cron '0 3 * * *' --retries 1 -- sh -c '[ "$FLOTILLA_ATTEMPT" -gt 1 ]'
flotilla schedule run flaky
await flotilla lab exercise cron
solved flotilla lab exercise cron
