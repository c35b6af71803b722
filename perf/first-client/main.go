// Does what a first test does with a new broker: produces a record, reads it in a group, and commits a transaction.
//
// usage: first-client BOOTSTRAP [USER PASSWORD]
//
// It waits until the first address accepts connections, and prints the Unix time at which each step has succeeded.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// The usual pauses of a client would hide how fast a broker is.
const pause = 10 * time.Millisecond

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func done(step string) {
	fmt.Printf("%s %.4f\n", step, float64(time.Now().UnixMicro())/1e6)
}

func connect(topic string, more ...kgo.Opt) *kgo.Client {
	more = append(more, kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.AllowAutoTopicCreation(),
		kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0), kgo.MetadataMinAge(pause), kgo.UnknownTopicRetries(-1),
		kgo.RequestRetries(1<<20), kgo.RetryBackoffFn(func(int) time.Duration { return pause }))
	if len(os.Args) > 3 {
		more = append(more, kgo.SASL(plain.Auth{User: os.Args[2], Pass: os.Args[3]}.AsMechanism()))
	}
	client, err := kgo.NewClient(more...)
	check(err)
	return client
}

func expect(ctx context.Context, consumer *kgo.Client, value string) {
	for {
		records := consumer.PollRecords(ctx, 1).Records()
		check(ctx.Err())
		if len(records) > 0 {
			if got := string(records[0].Value); got != value {
				log.Fatalf("read %q instead of %q", got, value)
			}
			return
		}
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 90*time.Second)
	defer cancel()
	name := fmt.Sprintf("first-%d", time.Now().UnixNano())
	for {
		if connection, err := net.Dial("tcp", strings.Split(os.Args[1], ",")[0]); err == nil {
			connection.Close()
			break
		}
		check(ctx.Err())
		time.Sleep(2 * time.Millisecond)
	}
	check(connect(name).ProduceSync(ctx, kgo.KeyStringRecord("key", "plain")).FirstErr())
	done("record")

	member := connect(name, kgo.ConsumerGroup(name), kgo.ConsumeTopics(name), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	expect(ctx, member, "plain")
	done("group")

	writer := connect(name, kgo.TransactionalID(name))
	check(writer.BeginTransaction())
	check(writer.ProduceSync(ctx, kgo.KeyStringRecord("key", "transactional")).FirstErr())
	check(writer.EndTransaction(ctx, kgo.TryCommit))
	done("transaction")

	expect(ctx, member, "transactional")
	check(member.CommitUncommittedOffsets(ctx))
	member.Close()
}
