package flotilla

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"
)

func must[T any](value T, _ *http.Response, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func code(_ *http.Response, err error) string {
	var failure *GenericOpenAPIError
	if errors.As(err, &failure) {
		return failure.Model().(Problem).Code
	}
	if err != nil {
		panic(err)
	}
	return "ok"
}

// Each feature of the store works through the Go client that openapi-generator generates.
func TestEveryFeature(t *testing.T) {
	config := NewConfiguration()
	config.Servers = ServerConfigurations{{URL: os.Getenv("FLOTILLA_URL")}}
	api := NewAPIClient(config).DefaultAPI
	ctx := context.WithValue(context.Background(), ContextAccessToken, os.Getenv("FLOTILLA_TOKEN"))
	check := func(holds bool) {
		t.Helper()
		if !holds {
			t.Fatal("unexpected result")
		}
	}
	// The generator takes and returns binary bodies as files.
	content, path := []byte{0, 255, '\r', '\n'}, filepath.Join(t.TempDir(), "value")
	check(os.WriteFile(path, content, 0o600) == nil)
	body := func() *os.File {
		file, err := os.Open(path)
		check(err == nil)
		return file
	}

	key := "go/ä ?#%+/../b"
	check(code(api.Put(ctx, key).Body(body()).IfNoneMatch("*").Execute()) == "ok")
	check(code(api.Put(ctx, key).Body(body()).IfNoneMatch("*").Execute()) == "version_mismatch")
	file := must(api.Get(ctx, key).Execute())
	defer os.Remove(file.Name())
	read, err := io.ReadAll(file)
	check(err == nil && bytes.Equal(read, content))

	puts := []Operation{*NewOperation("go/scan/a", "put"), *NewOperation("go/scan/b", "put")}
	puts[0].SetValue("a")
	puts[1].SetValue("b")
	check(must(api.Batch(ctx).Batch(*NewBatch(puts)).Execute()).Answers[1].Status == 201)
	page := must(api.List(ctx).Prefix("go/scan/").Limit(1).Execute())
	check(must(api.List(ctx).Prefix("go/scan/").Cursor(page.GetCursor()).Execute()).Keys[0].GetValue() == "b")

	condition := NewCondition("go/scan/a")
	condition.SetValue("a")
	actions := []Action{*NewAction("go/scan/a", "get"), *NewAction("go/scan/b", "delete")}
	done := must(api.Transact(ctx).Transaction(Transaction{If: []Condition{*condition}, Then: actions}).Execute())
	check(done.Held && done.Results[0].Value == "a" && done.Results[1] == nil)

	lease := must(api.GrantLease(ctx).Ttl(600_000).Execute()).Lease
	check(code(api.Put(ctx, "go/leased").Body(body()).Lease(lease).IfLease(lease).Execute()) == "ok")
	must(api.KeepLeaseAlive(ctx, lease).Execute())
	must(api.RevokeLease(ctx, lease).Execute())
	check(code(api.Put(ctx, "go/leased").Body(body()).IfLease(lease).Execute()) == "lease_ended")

	token := must(api.Watch(ctx).Prefix("go/jobs/").Wait(0).Execute()).Token
	must(api.RaiseSequence(ctx).SequenceRaise(SequenceRaise{Prefix: "go/jobs/", Last: 5_000_000_000}).Execute())
	job := must(api.PutNext(ctx, "go/jobs/").Body(body()).Ttl(600_000).Execute())
	check(job.Number == 5_000_000_001)
	check(must(api.Watch(ctx).Prefix("go/jobs/").From(token).Wait(60_000).Execute()).Changes[0].Key == job.Key)

	made := must(api.CreateToken(ctx).TokenRequest(TokenRequest{Name: "go", Role: "read"}).Execute())
	check(code(api.Delete(context.WithValue(ctx, ContextAccessToken, made.Token), key).Execute()) == "forbidden")
	check(len(must(api.Status(ctx).Execute()).Groups) > 0 && len(must(api.CallMap(ctx).Execute()).Groups) > 0)
}
