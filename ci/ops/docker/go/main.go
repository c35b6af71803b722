// Starts an image with the Kafka module of Testcontainers for Go, in a network in which it is named `kafka`. Then runs a
// command with the bootstrap servers for the host, the network, and the bootstrap servers in the network.
//
// usage: module IMAGE COMMAND...
package main

import (
	"context"
	"log"
	"os"
	"os/exec"

	"github.com/testcontainers/testcontainers-go/modules/kafka"
	"github.com/testcontainers/testcontainers-go/network"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	inside := must(network.New(ctx))
	broker := must(kafka.Run(ctx, os.Args[1], kafka.WithClusterID("test-cluster"), network.WithNetwork([]string{"kafka"}, inside)))
	command := exec.Command(os.Args[2], append(os.Args[3:], must(broker.Brokers(ctx))[0], inside.Name, "kafka:9092")...)
	command.Stderr = os.Stderr
	os.Stdout.Write(must(command.Output()))
}
