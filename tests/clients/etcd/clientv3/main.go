// Checks flotilla's etcd endpoint with etcd's own Go client.
//
//	clientv3 recipes URL...
//	clientv3 compare ETCD_URL FLOTILLA_URL SEED ROUNDS
//	clientv3 compare-auth SEED ROUNDS ETCD_URL FLOTILLA_URL...
//
// An https URL needs SSL_CERT_FILE and FLOTILLA_TOKEN.
package main

import (
	"crypto/tls"
	"log"
	"os"
	"strconv"
	"strings"

	"go.etcd.io/etcd/clientv3"
)

func main() {
	log.SetFlags(log.Lshortfile)
	switch args := os.Args[1:]; {
	case len(args) > 1 && args[0] == "recipes":
		runRecipes(args[1:])
	case len(args) == 5 && args[0] == "compare":
		compare(args[1], args[2], must(strconv.Atoi(args[3])), must(strconv.Atoi(args[4])))
	case len(args) > 4 && args[0] == "compare-auth":
		compareAuth(must(strconv.Atoi(args[1])), must(strconv.Atoi(args[2])), args[3], args[4:])
	default:
		log.Fatal("the top of main.go has the usage")
	}
}

func newClient(url string) *clientv3.Client {
	config := clientv3.Config{Endpoints: []string{url}, Context: ctx}
	if strings.HasPrefix(url, "https:") {
		config.TLS, config.Username, config.Password = &tls.Config{}, "any", os.Getenv("FLOTILLA_TOKEN")
	}
	return must(clientv3.New(config))
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(holds bool, format string, args ...any) {
	if !holds {
		log.Panicf(format, args...)
	}
}
