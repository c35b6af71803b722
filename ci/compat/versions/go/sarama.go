// Uses a broker as a typical program does, with sarama: sarama BOOTSTRAP TOPIC
package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/IBM/sarama"
)

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func messages(topic, value string) (list []*sarama.ProducerMessage) {
	for i := 0; i < 10; i++ {
		key := sarama.StringEncoder(fmt.Sprintf("k%d", i))
		list = append(list, &sarama.ProducerMessage{Topic: topic, Key: key, Value: sarama.StringEncoder(value)})
	}
	return
}

type reader struct {
	sync.Mutex
	seen  map[string]int
	count int
	done  func()
}

func (*reader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*reader) Cleanup(sarama.ConsumerGroupSession) error { return nil }
func (r *reader) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for {
		select {
		case message, open := <-claim.Messages():
			if !open {
				return nil
			}
			session.MarkMessage(message, "")
			r.Lock()
			r.seen[string(message.Value)]++
			if r.count++; r.count == 30 {
				r.done()
			}
			r.Unlock()
		case <-session.Context().Done():
			return nil
		}
	}
}

func main() {
	at, topic := []string{os.Args[1]}, os.Args[2]
	config := sarama.NewConfig()
	config.Version = sarama.V2_1_0_0
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	admin, err := sarama.NewClusterAdmin(at, config)
	check(err)
	check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: 2, ReplicationFactor: 1}, false))
	check(admin.Close())
	plain, err := sarama.NewSyncProducer(at, config)
	check(err)
	check(plain.SendMessages(messages(topic, "plain")))
	check(plain.Close())
	transactional := *config
	transactional.Producer.Idempotent, transactional.Net.MaxOpenRequests = true, 1
	transactional.Producer.RequiredAcks = sarama.WaitForAll
	transactional.Producer.Transaction.ID = topic
	producer, err := sarama.NewSyncProducer(at, &transactional)
	check(err)
	for _, value := range []string{"committed", "aborted", "committed"} {
		check(producer.BeginTxn())
		check(producer.SendMessages(messages(topic, value)))
		if value == "aborted" {
			check(producer.AbortTxn())
		} else {
			check(producer.CommitTxn())
		}
	}
	check(producer.Close())
	group, err := sarama.NewConsumerGroup(at, topic, config)
	check(err)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	found := &reader{seen: map[string]int{}, done: cancel}
	for ctx.Err() == nil {
		check(group.Consume(ctx, []string{topic}, found))
	}
	check(group.Close())
	if found.seen["plain"] != 10 || found.seen["committed"] != 20 || len(found.seen) != 2 {
		check(fmt.Errorf("read %v", found.seen))
	}
}
