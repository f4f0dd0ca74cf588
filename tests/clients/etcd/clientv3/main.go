// Checks flotilla's etcd endpoint with etcd's own Go client.
//
//	clientv3 recipes ADDRESS...
//	clientv3 compare ETCD FLOTILLA SEED ROUNDS
package main

import (
	"log"
	"os"
	"strconv"
)

func main() {
	log.SetFlags(log.Lshortfile)
	switch args := os.Args[1:]; {
	case len(args) > 1 && args[0] == "recipes":
		runRecipes(args[1:])
	case len(args) == 5 && args[0] == "compare":
		compare(args[1], args[2], must(strconv.Atoi(args[3])), must(strconv.Atoi(args[4])))
	default:
		log.Fatal("the top of main.go has the usage")
	}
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
