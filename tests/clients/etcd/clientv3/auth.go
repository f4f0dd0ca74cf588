// The differential test of the Auth API: random changes of users, roles and permissions, and requests as those users.
// Each request goes to a random node, which must enforce every change that any node has acknowledged.
package main

import (
	"context"
	"fmt"
	"math/rand"
	"strings"

	"go.etcd.io/etcd/auth/authpb"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc/metadata"
)

// etcd's sort keeps the order of a role's permissions with equal keys only up to twelve.
const permissionsMax = 6

// The user of requests without a token.
const anonymous = ""

var userNames, roleNames = []string{"ann", "bob", "zoë"}, []string{"red", "green", "blue"}

type userLogin struct {
	password, etcdToken, flotillaToken string
	// A revoked token stays in use for a while, and both must refuse it.
	isValid bool
}

type authComparison struct {
	*generator
	seed             int
	etcd             *server
	nodes            []*server
	is34, isEnabled  bool
	logins           map[string]*userLogin
	requests, denied int
	errors           map[any]bool
}

func compareAuth(seed, rounds int, etcdURL string, flotillaURLs []string) {
	c := &authComparison{
		generator: &generator{Rand: rand.New(rand.NewSource(int64(seed)))}, seed: seed, etcd: connect(etcdURL),
		logins: map[string]*userLogin{}, errors: map[any]bool{},
	}
	c.is34 = strings.HasPrefix(must(pb.NewMaintenanceClient(c.etcd.connection).Status(ctx, &pb.StatusRequest{})).Version, "3.4.")
	for _, url := range flotillaURLs {
		c.nodes = append(c.nodes, connect(url))
	}
	for _, name := range append(userNames, "root", anonymous) {
		c.logins[name] = &userLogin{}
	}
	c.createUsers()
	for round := 0; round < rounds; round++ {
		c.send(pick(c.generator, "root", "root", "root", c.caller()), c.change())
		c.sendRequests()
		if round%50 == 5 {
			c.send("root", &pb.AuthDisableRequest{})
			c.send(anonymous, c.change())
			c.sendRequests()
			c.send(anonymous, &pb.AuthEnableRequest{})
		}
	}
	expect(c.isEnabled && c.denied > 0, "the requests have not met authentication")
	fmt.Printf("seed %d: %d replies, with %d denials and %d kinds of errors, are equal\n", seed, c.requests, c.denied, len(c.errors))
}

func (c *authComparison) createUsers() {
	enable := &pb.AuthEnableRequest{}
	for _, request := range []message{
		enable, &pb.AuthUserAddRequest{Name: "root", Password: "secret"},
		enable, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, enable, enable,
		&pb.AuthUserDeleteRequest{Name: "root"}, &pb.AuthRoleDeleteRequest{Role: "root"},
		&pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"}, &pb.AuthUserAddRequest{Password: "secret"}, &pb.AuthRoleAddRequest{},
	} {
		c.send("root", request)
	}
	for index, role := range roleNames {
		c.send("root", &pb.AuthRoleAddRequest{Name: role})
		c.send("root", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: c.permission()})
		c.send("root", &pb.AuthUserAddRequest{Name: userNames[index], Password: "secret"})
		c.send("root", &pb.AuthUserGrantRoleRequest{User: userNames[index], Role: role})
	}
}

func (c *authComparison) sendRequests() {
	// Only without a valid token: etcd 3.4 revokes just one of a user's tokens.
	for _, name := range userNames {
		if login := c.logins[name]; !login.isValid && c.oneIn(2) {
			c.logIn(name, pick(c.generator, login.password, login.password, "wrong"))
		}
	}
	c.send("root", &pb.LeaseGrantRequest{ID: c.lease(), TTL: 3600})
	for count := 0; count < 30; count++ {
		caller := c.caller()
		c.send(caller, c.requestOf(caller))
	}
}

// Returns etcd and a random node, as the user.
func (c *authComparison) serversFor(user string) (*server, *server) {
	return c.etcd.withToken(c.logins[user].etcdToken), pick(c.generator, c.nodes...).withToken(c.logins[user].flotillaToken)
}

func (s server) withToken(token string) *server {
	if s.token = token; token != "" {
		s.ctx = metadata.AppendToOutgoingContext(ctx, "token", token)
	}
	return &s
}

func (c *authComparison) expectEqual(user string, request message, want, got map[string]any) {
	expectEqual(fmt.Sprintf("seed %d, request %d, as %q %+v, %T %v", c.seed, c.requests, user, c.logins[user], request, request), want, got)
	c.requests++
	if text, ok := want["error"].(string); ok {
		c.errors[text[strings.LastIndex(text, ":")+1:]] = true
		if strings.HasSuffix(text, "permission denied") {
			c.denied++
		}
	}
}

func (c *authComparison) logIn(user, password string) {
	etcd, flotilla := c.serversFor(anonymous)
	request, asJSON := &pb.AuthenticateRequest{Name: user, Password: password}, c.oneIn(4)
	want, got := etcd.send(request, asJSON), flotilla.send(request, asJSON)
	if want["token"] != nil && got["token"] != nil {
		c.logins[user] = &userLogin{password, want["token"].(string), got["token"].(string), true}
		// Each server has its own form of tokens.
		got["token"] = want["token"]
	}
	c.expectEqual(user, request, want, got)
}

func (c *authComparison) send(user string, request message) {
	etcd, flotilla := c.serversFor(user)
	if watch, ok := request.(*pb.WatchCreateRequest); ok {
		want := etcd.tryWatch(watch)
		// etcd checks only the first key of a watch without an end. flotilla must refuse it if etcd refuses to read that range.
		read := &pb.RangeRequest{Key: watch.Key, RangeEnd: watch.RangeEnd}
		if string(watch.RangeEnd) == "\x00" && want["canceled"] == nil {
			if _, err := pb.NewKVClient(etcd.connection).Range(etcd.ctx, read); err != nil {
				want["canceled"], want["cancel_reason"], want["watch_id"] = true, err.Error(), "-1"
			}
		}
		c.expectEqual(user, request, want, flotilla.tryWatch(watch))
		return
	}
	asJSON := c.oneIn(4)
	want := etcd.send(request, asJSON)
	c.expectEqual(user, request, want, flotilla.send(request, asJSON))
	if want["error"] == nil {
		c.updateLogins(request)
	}
}

func (s *server) tryWatch(request *pb.WatchCreateRequest) map[string]any {
	scope, cancel := context.WithCancel(s.ctx)
	defer cancel()
	stream := must(pb.NewWatchClient(s.connection).Watch(scope))
	check(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}))
	return toMap(must(stream.Recv()))
}

func (c *authComparison) updateLogins(succeeded message) {
	switch request := succeeded.(type) {
	case *pb.AuthUserAddRequest:
		c.logins[request.Name].password = request.Password
	case *pb.AuthUserChangePasswordRequest:
		c.logins[request.Name].password, c.logins[request.Name].isValid = request.Password, false
	case *pb.AuthUserDeleteRequest:
		c.logins[request.Name].isValid = false
	case *pb.AuthEnableRequest:
		c.isEnabled = true
		c.logIn("root", "secret")
	case *pb.AuthDisableRequest:
		c.isEnabled = false
		// A documented difference: flotilla's tokens outlive this.
		for _, login := range c.logins {
			*login = userLogin{password: login.password}
		}
	}
}

func (c *authComparison) user() string { return pick(c.generator, userNames...) }

func (c *authComparison) role() string { return pick(c.generator, roleNames...) }

func (c *authComparison) caller() string {
	if c.oneIn(6) {
		return pick(c.generator, "root", anonymous)
	}
	return c.user()
}

// A key, a range or an open range. It is never empty.
func (c *authComparison) keyRange() (key, end []byte) {
	first := c.Intn(len(keys) - 1)
	later := []byte(pick(c.generator, keys[first+1:]...))
	return []byte(keys[first]), pick(c.generator, nil, later, later, []byte{0})
}

func (c *authComparison) permission() *authpb.Permission {
	key, end := c.keyRange()
	return &authpb.Permission{PermType: authpb.Permission_Type(c.Intn(3)), Key: key, RangeEnd: end}
}

func (c *authComparison) change() message {
	g, password := c.generator, pick(c.generator, "secret", "pass word", "ключ")
	switch kind := c.Intn(24); {
	case kind < 9:
		return c.permissionChange(c.role())
	case kind < 13:
		return &pb.AuthUserGrantRoleRequest{User: c.user(), Role: pick(g, c.role(), c.role(), c.role(), c.role(), "root")}
	case kind < 16:
		return &pb.AuthUserRevokeRoleRequest{Name: c.user(), Role: pick(g, c.role(), "root")}
	case kind < 19:
		return &pb.AuthUserAddRequest{Name: c.user(), Password: password, Options: &authpb.UserAddOptions{NoPassword: !c.is34 && c.oneIn(6)}}
	case kind < 21:
		return &pb.AuthRoleAddRequest{Name: c.role()}
	default:
		return pick[message](g, &pb.AuthUserDeleteRequest{Name: c.user()}, &pb.AuthRoleDeleteRequest{Role: c.role()},
			&pb.AuthUserChangePasswordRequest{Name: c.user(), Password: password})
	}
}

// Often it is about a range that the role has.
func (c *authComparison) permissionChange(role string) message {
	permission, isFull := c.permission(), false
	etcd, _ := c.serversFor("root")
	if granted, err := pb.NewAuthClient(etcd.connection).RoleGet(etcd.ctx, &pb.AuthRoleGetRequest{Role: role}); err == nil && len(granted.Perm) > 0 {
		if isFull = len(granted.Perm) >= permissionsMax; isFull || c.oneIn(3) {
			old := pick(c.generator, granted.Perm...)
			permission.Key, permission.RangeEnd = old.Key, old.RangeEnd
		}
	}
	if isFull || c.oneIn(4) {
		return &pb.AuthRoleRevokePermissionRequest{Role: role, Key: permission.Key, RangeEnd: permission.RangeEnd}
	}
	return &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}
}

// It leaves out what flotilla checks and etcd does not: compactions, and leases without a login.
func (c *authComparison) requestOf(caller string) message {
	key, end := c.keyRange()
	isAdmitted := c.logins[caller].isValid || !c.isEnabled
	switch kind := c.Intn(16); {
	case kind < 4:
		return &pb.PutRequest{Key: key, Value: c.value(), PrevKv: c.oneIn(3), Lease: c.rarely(c.lease())}
	case kind == 4:
		return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: c.oneIn(3)}
	case kind < 7:
		exists := &pb.Compare{Key: key, RangeEnd: end, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}
		return &pb.TxnRequest{Compare: []*pb.Compare{exists}, Success: c.flatBranch(), Failure: c.flatBranch()}
	case kind < 10:
		return pick[message](c.generator, &pb.AuthUserListRequest{}, &pb.AuthRoleListRequest{},
			&pb.AuthUserGetRequest{Name: c.user()}, &pb.AuthRoleGetRequest{Role: c.role()})
	case kind == 10 && isAdmitted:
		// etcd 3.4 shows a lease's keys to everyone.
		return pick[message](c.generator, &pb.LeaseRevokeRequest{ID: c.lease()}, &pb.LeaseTimeToLiveRequest{ID: c.lease(), Keys: !c.is34})
	case kind == 11:
		return &pb.WatchCreateRequest{Key: key, RangeEnd: end}
	default:
		return &pb.RangeRequest{Key: key, RangeEnd: end}
	}
}

// Only flotilla checks nested transactions, and the lease and prev_kv of a put in a transaction.
func (c *authComparison) flatBranch() []*pb.RequestOp {
	key, end := c.keyRange()
	return pick(c.generator, [][]*pb.RequestOp{
		nil,
		{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key, RangeEnd: end}}}},
		{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: c.value()}}}},
		{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: c.oneIn(3)}}}},
	}...)
}
