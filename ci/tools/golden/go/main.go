// Makes Go's clients send as many kinds of requests as they can: main franz-go|sarama ADDRESS [CODEC]
package main

import (
	"fmt"
	"os"
)

const records = 5

// attempt prints an error and continues, because error responses are recorded, too.
func attempt(what string, err error) {
	if err != nil {
		fmt.Fprintf(os.Stderr, "   %s: %v\n", what, err)
	}
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func main() {
	name, address, codec := os.Args[1], os.Args[2], ""
	if len(os.Args) > 3 {
		codec = os.Args[3]
	}
	switch name {
	case "franz-go":
		franz(address, codec)
	case "sarama":
		saramaClient(address, codec)
	default:
		must(fmt.Errorf("unknown client %s", name))
	}
}
