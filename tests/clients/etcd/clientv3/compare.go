// The differential test: etcd and flotilla start empty and get the same requests, over gRPC and the JSON gateway. Replies,
// errors and events must be equal.
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"math/rand"
	"net/http"
	"reflect"
	"sort"
	"strings"

	"github.com/golang/protobuf/jsonpb"
	"github.com/golang/protobuf/proto"
	"go.etcd.io/etcd/clientv3/credentials"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
)

const requestsPerRound = 50

type message = proto.Message

type server struct {
	ctx        context.Context
	url        string
	token      string
	connection *grpc.ClientConn
	watches    *watchStream
}

func connect(url string) *server {
	// Without clientv3, which would retry and log the requests that are refused.
	scheme, address, _ := strings.Cut(url, "://")
	options, token := []grpc.DialOption{grpc.WithInsecure()}, ""
	if scheme == "https" {
		client := newClient(url)
		defer client.Close()
		login := &pb.AuthenticateRequest{Name: client.Username, Password: client.Password}
		token = must(pb.NewAuthClient(client.ActiveConnection()).Authenticate(ctx, login)).Token
		bundle := credentials.NewBundle(credentials.Config{TLSConfig: &tls.Config{}})
		bundle.UpdateAuthToken(token)
		options = []grpc.DialOption{grpc.WithCredentialsBundle(bundle)}
	}
	connection := must(grpc.Dial(address, options...))
	return &server{ctx, url, token, connection, openWatchStream(connection)}
}

func compare(etcdURL, flotillaURL string, seed, rounds int) {
	etcd, flotilla := connect(etcdURL), connect(flotillaURL)
	g := &generator{Rand: rand.New(rand.NewSource(int64(seed)))}
	requests, refused := 0, 0
	send := func(request message, asJSON bool) bool {
		want, got := etcd.send(request, asJSON), flotilla.send(request, asJSON)
		expectEqual(fmt.Sprintf("seed %d, request %d, %T %.2000v", seed, requests, request, request.String()), want, got)
		requests++
		if want["error"] != nil {
			refused++
		}
		return want["error"] == nil
	}
	for round := 0; round < rounds; round++ {
		start := changeWatchers(g, etcd.watches, flotilla.watches)
		for count := 0; count < requestsPerRound || g.revision < start; count++ {
			send(g.request(), g.oneIn(4))
			g.revision = must(pb.NewKVClient(etcd.connection).Range(ctx, &pb.RangeRequest{Key: []byte("a")})).Header.Revision
		}
		compareEvents(etcd.watches, flotilla.watches)
		// Only between rounds, because etcd cancels a watcher that compaction overtakes.
		if revision := g.someRevision(); revision != 0 && g.oneIn(3) && send(&pb.CompactionRequest{Revision: revision, Physical: true}, false) {
			g.compacted = revision
		}
	}
	for _, request := range extremeRequests() {
		send(request, false)
	}
	// Every watcher gets a last event, which brings to light any earlier one that only etcd has sent.
	for count := 0; count < 10; count++ {
		for _, key := range keys {
			send(&pb.PutRequest{Key: []byte(key)}, false)
			send(&pb.DeleteRangeRequest{Key: []byte(key)}, false)
		}
	}
	compareEvents(etcd.watches, flotilla.watches)
	fmt.Printf("seed %d: %d replies, %d of them errors, and %d events are equal\n", seed, requests, refused, etcd.watches.compared)
}

func expectEqual(what string, want, got any) {
	expect(reflect.DeepEqual(want, got), "%s\netcd:     %.3000s\nflotilla: %.3000s", what, must(json.Marshal(want)), must(json.Marshal(got)))
}

// The gRPC method, the gateway's path, and an empty response.
func route(request message) (string, string, message) {
	switch request.(type) {
	case *pb.RangeRequest:
		return "KV/Range", "kv/range", &pb.RangeResponse{}
	case *pb.PutRequest:
		return "KV/Put", "kv/put", &pb.PutResponse{}
	case *pb.DeleteRangeRequest:
		return "KV/DeleteRange", "kv/deleterange", &pb.DeleteRangeResponse{}
	case *pb.TxnRequest:
		return "KV/Txn", "kv/txn", &pb.TxnResponse{}
	case *pb.CompactionRequest:
		return "KV/Compact", "kv/compaction", &pb.CompactionResponse{}
	case *pb.LeaseGrantRequest:
		return "Lease/LeaseGrant", "lease/grant", &pb.LeaseGrantResponse{}
	case *pb.LeaseRevokeRequest:
		return "Lease/LeaseRevoke", "lease/revoke", &pb.LeaseRevokeResponse{}
	case *pb.LeaseKeepAliveRequest:
		return "Lease/LeaseKeepAlive", "lease/keepalive", &pb.LeaseKeepAliveResponse{}
	case *pb.LeaseTimeToLiveRequest:
		return "Lease/LeaseTimeToLive", "lease/timetolive", &pb.LeaseTimeToLiveResponse{}
	case *pb.AuthenticateRequest:
		return "Auth/Authenticate", "auth/authenticate", &pb.AuthenticateResponse{}
	case *pb.AuthEnableRequest:
		return "Auth/AuthEnable", "auth/enable", &pb.AuthEnableResponse{}
	case *pb.AuthDisableRequest:
		return "Auth/AuthDisable", "auth/disable", &pb.AuthDisableResponse{}
	case *pb.AuthUserAddRequest:
		return "Auth/UserAdd", "auth/user/add", &pb.AuthUserAddResponse{}
	case *pb.AuthUserGetRequest:
		return "Auth/UserGet", "auth/user/get", &pb.AuthUserGetResponse{}
	case *pb.AuthUserListRequest:
		return "Auth/UserList", "auth/user/list", &pb.AuthUserListResponse{}
	case *pb.AuthUserDeleteRequest:
		return "Auth/UserDelete", "auth/user/delete", &pb.AuthUserDeleteResponse{}
	case *pb.AuthUserChangePasswordRequest:
		return "Auth/UserChangePassword", "auth/user/changepw", &pb.AuthUserChangePasswordResponse{}
	case *pb.AuthUserGrantRoleRequest:
		return "Auth/UserGrantRole", "auth/user/grant", &pb.AuthUserGrantRoleResponse{}
	case *pb.AuthUserRevokeRoleRequest:
		return "Auth/UserRevokeRole", "auth/user/revoke", &pb.AuthUserRevokeRoleResponse{}
	case *pb.AuthRoleAddRequest:
		return "Auth/RoleAdd", "auth/role/add", &pb.AuthRoleAddResponse{}
	case *pb.AuthRoleGetRequest:
		return "Auth/RoleGet", "auth/role/get", &pb.AuthRoleGetResponse{}
	case *pb.AuthRoleListRequest:
		return "Auth/RoleList", "auth/role/list", &pb.AuthRoleListResponse{}
	case *pb.AuthRoleDeleteRequest:
		return "Auth/RoleDelete", "auth/role/delete", &pb.AuthRoleDeleteResponse{}
	case *pb.AuthRoleGrantPermissionRequest:
		return "Auth/RoleGrantPermission", "auth/role/grant", &pb.AuthRoleGrantPermissionResponse{}
	case *pb.AuthRoleRevokePermissionRequest:
		return "Auth/RoleRevokePermission", "auth/role/revoke", &pb.AuthRoleRevokePermissionResponse{}
	default:
		return "Lease/LeaseLeases", "lease/leases", &pb.LeaseLeasesResponse{}
	}
}

func (s *server) send(request message, asJSON bool) map[string]any {
	method, path, response := route(request)
	if asJSON {
		post := must(http.NewRequest("POST", s.url+"/v3/"+path, strings.NewReader(toJSON(request))))
		post.Header.Set("Content-Type", "application/json")
		if s.token != "" {
			post.Header.Set("Authorization", s.token)
		}
		reply := must(http.DefaultClient.Do(post))
		defer reply.Body.Close()
		var body map[string]any
		check(json.NewDecoder(reply.Body).Decode(&body))
		body["HTTP status"] = reply.StatusCode
		// etcd 3.4's status for what is 400 since 3.5.
		if reply.StatusCode == http.StatusPreconditionFailed {
			body["HTTP status"] = http.StatusBadRequest
		}
		// Debian builds etcd with a gateway that has the text only once.
		if body["message"] != nil {
			body["error"] = body["message"]
		}
		return normalize(body)
	}
	if err := s.connection.Invoke(s.ctx, "/etcdserverpb."+method, request, response); err != nil {
		return map[string]any{"error": err.Error()}
	}
	return toMap(response)
}

func toJSON(m message) string {
	return must((&jsonpb.Marshaler{OrigName: true}).MarshalToString(m))
}

func toMap(m message) (object map[string]any) {
	check(json.Unmarshal([]byte(toJSON(m)), &object))
	return normalize(object)
}

// Removes what may differ: ids of clusters and members, terms, the time left of a lease, and the order of unordered lists.
func normalize(object map[string]any) map[string]any {
	if header, ok := object["header"].(map[string]any); ok {
		object["header"] = header["revision"]
	}
	if result, ok := object["result"].(map[string]any); ok {
		normalize(result)
	}
	if object["grantedTTL"] != nil {
		delete(object, "TTL")
	}
	for _, field := range []string{"keys", "leases"} {
		list, _ := object[field].([]any)
		sort.Slice(list, func(i, j int) bool {
			return bytes.Compare(must(json.Marshal(list[i])), must(json.Marshal(list[j]))) < 0
		})
	}
	return object
}
