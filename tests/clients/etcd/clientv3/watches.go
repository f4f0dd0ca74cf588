// The watchers of the differential test. How events are batched may differ, so each watcher's are compared as one list.
package main

import (
	"fmt"
	"sort"

	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
)

const watchersMax = 8

type watchStream struct {
	stream pb.Watch_WatchClient
	// By watcher: the events, and the notice of a compaction, that are not compared yet.
	pending  map[int64][]any
	active   map[int64]bool
	compared int
}

func openWatchStream(connection *grpc.ClientConn) *watchStream {
	return &watchStream{stream: must(pb.NewWatchClient(connection).Watch(ctx)), pending: map[int64][]any{}, active: map[int64]bool{}}
}

// Returns a response if it answers a request, and keeps any other.
func (w *watchStream) receive() *pb.WatchResponse {
	response := must(w.stream.Recv())
	id := response.WatchId
	switch {
	case len(response.Events) > 0:
		for _, event := range response.Events {
			w.pending[id] = append(w.pending[id], toMap(event))
		}
	case response.CompactRevision != 0:
		w.pending[id] = append(w.pending[id], fmt.Sprint("compacted at ", response.CompactRevision, response.Canceled))
		delete(w.active, id)
	default:
		return response
	}
	return nil
}

func (w *watchStream) call(request *pb.WatchRequest) (response *pb.WatchResponse) {
	check(w.stream.Send(request))
	for response == nil {
		response = w.receive()
	}
	if response.Created && !response.Canceled {
		w.active[response.WatchId] = true
	} else if response.Canceled {
		delete(w.active, response.WatchId)
	}
	return response
}

// flotilla answers a progress request after all earlier events, once every watcher's start is reached.
func (w *watchStream) drain() {
	w.call(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
}

// Adds a watcher, perhaps in place of another, and returns its start revision.
func changeWatchers(g *generator, etcd, flotilla *watchStream) int64 {
	send := func(request *pb.WatchRequest) {
		expectEqual(request.String(), toMap(etcd.call(request)), toMap(flotilla.call(request)))
	}
	var ids []int64
	for id := range etcd.active {
		ids = append(ids, id)
	}
	sort.Slice(ids, func(i, j int) bool { return ids[i] < ids[j] })
	if len(ids) >= watchersMax {
		send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: pick(g, ids...)}}})
	}
	request := g.watch()
	request.WatchId = g.rarely(pick(g, append(ids, g.Int63())...))
	send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}})
	return request.StartRevision
}

func compareEvents(etcd, flotilla *watchStream) {
	flotilla.drain()
	for id, got := range flotilla.pending {
		for len(etcd.pending[id]) < len(got) {
			expect(etcd.receive() == nil, "etcd has answered no request")
		}
		for index, event := range got {
			ignorePreviousOfSameRevision(etcd.pending[id][index], event)
		}
		expectEqual(fmt.Sprint("the events of watcher ", id), etcd.pending[id], got)
		etcd.compared += len(got)
		delete(etcd.pending, id)
		delete(flotilla.pending, id)
	}
	expectEqual("the events that only one has sent", etcd.pending, flotilla.pending)
}

// A documented difference: if a transaction changes a key twice, etcd's second event has the value before the first.
func ignorePreviousOfSameRevision(want, got any) {
	wanted, _ := want.(map[string]any)
	event, _ := got.(map[string]any)
	current, _ := event["kv"].(map[string]any)
	if previous, ok := event["prev_kv"].(map[string]any); ok && previous["mod_revision"] == current["mod_revision"] {
		delete(wanted, "prev_kv")
		delete(event, "prev_kv")
	}
}
