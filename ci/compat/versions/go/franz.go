// Uses a broker as a typical program does, with franz-go: franz BOOTSTRAP TOPIC
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func main() {
	at, topic := os.Args[1], os.Args[2]
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	open := func(more ...kgo.Opt) *kgo.Client {
		client, err := kgo.NewClient(append(more, kgo.SeedBrokers(at), kgo.DefaultProduceTopic(topic))...)
		check(err)
		return client
	}
	records := func(value string) (list []*kgo.Record) {
		for i := 0; i < 10; i++ {
			list = append(list, &kgo.Record{Key: []byte(fmt.Sprintf("k%d", i)), Value: []byte(value)})
		}
		return
	}
	plain := open()
	create := kmsg.NewPtrCreateTopicsRequest()
	wanted := kmsg.NewCreateTopicsRequestTopic()
	wanted.Topic, wanted.NumPartitions, wanted.ReplicationFactor = topic, 2, 1
	create.Topics = append(create.Topics, wanted)
	create.TimeoutMillis = 30000
	_, err := create.RequestWith(ctx, plain)
	check(err)
	check(plain.ProduceSync(ctx, records("plain")...).FirstErr())
	plain.Close()
	producer := open(kgo.TransactionalID(topic))
	for _, value := range []string{"committed", "aborted", "committed"} {
		check(producer.BeginTransaction())
		check(producer.ProduceSync(ctx, records(value)...).FirstErr())
		check(producer.EndTransaction(ctx, kgo.TransactionEndTry(value == "committed")))
	}
	producer.Close()
	consumer := open(kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	seen, count := map[string]int{}, 0
	for count < 30 && ctx.Err() == nil {
		consumer.PollFetches(ctx).EachRecord(func(record *kgo.Record) { seen[string(record.Value)]++; count++ })
	}
	check(consumer.CommitUncommittedOffsets(ctx))
	consumer.Close()
	if seen["plain"] != 10 || seen["committed"] != 20 || len(seen) != 2 {
		check(fmt.Errorf("read %v", seen))
	}
}
