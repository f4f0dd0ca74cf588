// Seeded random requests, good and bad, over so few keys and leases that they meet all the time.
package main

import (
	"math/rand"

	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

// At most twelve: etcd's sort keeps the order of equal keys only up to that length.
var keys = []string{"\x00", "a", "a\x00", "a\x00\xff", "a/b", "a/c", "b", "b}", "\xff", "\xff\xff"}

type generator struct {
	*rand.Rand
	revision, compacted int64
}

func pick[T any](g *generator, choices ...T) T { return choices[g.Intn(len(choices))] }

func (g *generator) oneIn(n int) bool { return g.Intn(n) == 0 }

// Mostly 0, which leaves a field out.
func (g *generator) rarely(value int64) int64 { return pick(g, value, 0, 0, 0, 0) }

func (g *generator) key() []byte {
	if g.oneIn(100) {
		return nil
	}
	return []byte(pick(g, keys...))
}

func (g *generator) rangeEnd() []byte { return pick(g, nil, nil, []byte{0}, g.key()) }

func (g *generator) value() []byte {
	return []byte(pick(g, "", "x", "y", "a value too long for the index"))
}

func (g *generator) lease() int64 { return pick[int64](g, 1, 2, 1<<62, -5) }

// Near the present, near the compacted revision, or negative.
func (g *generator) someRevision() int64 {
	if revision := pick(g, g.revision+1-g.Int63n(20), g.revision+1-g.Int63n(3), g.compacted-1+g.Int63n(3), -1); revision >= 0 {
		return revision
	}
	return -1
}

func (g *generator) rangeRequest() *pb.RangeRequest {
	request := &pb.RangeRequest{
		Key: g.key(), RangeEnd: g.rangeEnd(), Limit: pick[int64](g, 0, 0, 1, 3, -1), Revision: g.rarely(g.someRevision()),
		SortOrder: pb.RangeRequest_SortOrder(g.Intn(3)), SortTarget: pb.RangeRequest_SortTarget(g.Intn(5)),
		Serializable: g.oneIn(5), KeysOnly: g.oneIn(5), CountOnly: g.oneIn(8),
	}
	if g.oneIn(3) {
		request.MinModRevision, request.MaxModRevision = g.rarely(g.someRevision()), g.rarely(g.someRevision())
		request.MinCreateRevision, request.MaxCreateRevision = g.rarely(g.someRevision()), g.rarely(g.someRevision())
	}
	// A documented difference.
	if request.SortOrder == pb.RangeRequest_NONE && request.Limit > 0 {
		request.SortTarget = pb.RangeRequest_KEY
	}
	return request
}

func (g *generator) put() *pb.PutRequest {
	return &pb.PutRequest{
		Key: g.key(), Value: g.value(), Lease: g.rarely(g.lease()),
		PrevKv: g.oneIn(2), IgnoreValue: g.oneIn(15), IgnoreLease: g.oneIn(15),
	}
}

func (g *generator) deleteRange() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: g.key(), RangeEnd: pick(g, nil, g.rangeEnd()), PrevKv: g.oneIn(2)}
}

func (g *generator) comparison() *pb.Compare {
	comparison := &pb.Compare{
		Key: g.key(), RangeEnd: pick(g, nil, g.rangeEnd()),
		Result: pb.Compare_CompareResult(g.Intn(4)), Target: pb.Compare_CompareTarget(g.Intn(5)),
	}
	switch revision := pick(g, 0, g.someRevision()); comparison.Target {
	case pb.Compare_VERSION:
		comparison.TargetUnion = &pb.Compare_Version{Version: g.Int63n(4)}
	case pb.Compare_CREATE:
		comparison.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: revision}
	case pb.Compare_MOD:
		comparison.TargetUnion = &pb.Compare_ModRevision{ModRevision: revision}
	case pb.Compare_VALUE:
		comparison.TargetUnion = &pb.Compare_Value{Value: g.value()}
	case pb.Compare_LEASE:
		comparison.TargetUnion = &pb.Compare_Lease{Lease: pick(g, 0, g.lease())}
	}
	return comparison
}

func (g *generator) branch(depth int) (operations []*pb.RequestOp) {
	for count := g.Intn(4); count > 0; count-- {
		operation := &pb.RequestOp{}
		switch kind := g.Intn(7); {
		case kind < 3:
			operation.Request = &pb.RequestOp_RequestPut{RequestPut: g.put()}
		case kind == 3:
			operation.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.deleteRange()}
		case kind == 4 && depth > 0:
			operation.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth - 1)}
		default:
			operation.Request = &pb.RequestOp_RequestRange{RequestRange: g.rangeRequest()}
		}
		operations = append(operations, operation)
	}
	return operations
}

func (g *generator) txn(depth int) *pb.TxnRequest {
	request := &pb.TxnRequest{Success: g.branch(depth), Failure: g.branch(depth)}
	for count := g.Intn(3); count > 0; count-- {
		request.Compare = append(request.Compare, g.comparison())
	}
	return request
}

// etcd panics if a put keeps the value or the lease of a key that its own transaction has deleted.
func withoutKeepingDeleted(request *pb.TxnRequest) *pb.TxnRequest {
	hasDeletion := false
	var visit func(*pb.TxnRequest)
	visit = func(txn *pb.TxnRequest) {
		for _, branch := range [][]*pb.RequestOp{txn.GetSuccess(), txn.GetFailure()} {
			for _, operation := range branch {
				hasDeletion = hasDeletion || operation.GetRequestDeleteRange() != nil
				if put := operation.GetRequestPut(); put != nil && hasDeletion {
					put.IgnoreValue, put.IgnoreLease = false, false
				}
				visit(operation.GetRequestTxn())
			}
		}
	}
	visit(request)
	return request
}

func (g *generator) request() message {
	switch kind := g.Intn(30); {
	case kind < 8:
		return g.put()
	case kind < 14:
		return g.rangeRequest()
	case kind < 23:
		return withoutKeepingDeleted(g.txn(2))
	case kind == 23:
		return g.deleteRange()
	case kind < 27:
		return &pb.LeaseGrantRequest{ID: g.lease(), TTL: pick[int64](g, 3600, 7200, 9_000_000_001)}
	case kind == 27:
		return &pb.LeaseRevokeRequest{ID: g.lease()}
	case kind == 28:
		return &pb.LeaseTimeToLiveRequest{ID: g.lease(), Keys: g.oneIn(2)}
	default:
		return pick[message](g, &pb.LeaseLeasesRequest{}, &pb.LeaseKeepAliveRequest{ID: g.lease()})
	}
}

func (g *generator) watch() *pb.WatchCreateRequest {
	request := &pb.WatchCreateRequest{
		Key: g.key(), RangeEnd: g.rangeEnd(), PrevKv: g.oneIn(2),
		StartRevision: pick(g, 0, g.someRevision(), g.revision+g.Int63n(10)),
		Filters:       pick(g, nil, nil, []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(g.Intn(2))}),
	}
	// At the compacted revision itself, etcd lacks deletions and previous values. Its releases differ on negative ones.
	if request.StartRevision == g.compacted || request.StartRevision < 0 {
		request.StartRevision = g.compacted + 1
	}
	return request
}

// Requests at and beyond the limits.
func extremeRequests() []message {
	puts := func(count int) (operations []*pb.RequestOp) {
		for ; count > 0; count-- {
			put := &pb.PutRequest{Key: []byte{'n', byte(count)}}
			operations = append(operations, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		return operations
	}
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: puts(128)}}}
	requests := []message{
		&pb.TxnRequest{}, &pb.TxnRequest{Success: []*pb.RequestOp{{}}},
		&pb.TxnRequest{Success: puts(128)}, &pb.TxnRequest{Failure: puts(129)}, &pb.TxnRequest{Success: []*pb.RequestOp{nested}},
		&pb.LeaseGrantRequest{ID: 98, TTL: 1}, &pb.LeaseRevokeRequest{},
	}
	for _, size := range []int{1_500_000, 1_700_000, 3_000_000} {
		requests = append(requests, &pb.PutRequest{Key: []byte("n"), Value: make([]byte, size)})
	}
	return append(requests, &pb.DeleteRangeRequest{Key: []byte("n"), RangeEnd: []byte("o"), PrevKv: true})
}
