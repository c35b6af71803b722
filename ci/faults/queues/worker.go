// The worker with franz-go. jobs.py describes its arguments and its output, and builds it in the module of
// ci/compat/clients/go.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var statuses = map[string]kgo.AckStatus{"accept": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject}

func say(event string, record *kgo.Record, detail any) {
	fmt.Println(event, time.Now().UnixMicro(), record.Partition, record.Offset, detail)
}

func work(record *kgo.Record) kgo.AckStatus {
	var millis time.Duration
	var outcome string
	fmt.Sscan(string(record.Value), &millis, &outcome)
	if outcome == "release" && record.DeliveryCount() > 1 {
		outcome = "accept"
	}
	say("start", record, record.DeliveryCount())
	time.Sleep(millis * time.Millisecond)
	say("end", record, outcome)
	return statuses[outcome]
}

func main() {
	recordsMax, _ := strconv.Atoi(os.Args[5])
	// The callback names partitions and no offsets. So one error counts for all records of its partition in a poll.
	var answers sync.Map
	note := func(_ *kgo.Client, results kgo.ShareAckResults) {
		for _, result := range results {
			if result.Err != nil {
				answers.Store(result.Partition, result.Err)
			} else {
				answers.LoadOrStore(result.Partition, "ok")
			}
		}
	}
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[2], ",")...), kgo.ConsumeTopics(os.Args[3]), kgo.ShareGroup(os.Args[4]),
		kgo.ShareMaxRecords(int32(recordsMax)), kgo.ShareAckCallback(note),
	}
	if os.Args[1] == "strict" {
		// This option also turns off fetching ahead, as MaxConcurrentFetches(0) does.
		options = append(options, kgo.ShareMaxRecordsStrict())
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		panic(err)
	}
	for {
		records := client.PollRecords(context.Background(), recordsMax).Records()
		// The client sends in the background, so an earlier Ack could be answered before `answers` is cleared.
		outcomes := make([]kgo.AckStatus, len(records))
		for nth, record := range records {
			outcomes[nth] = work(record)
		}
		answers.Clear()
		for nth, record := range records {
			record.Ack(outcomes[nth])
		}
		client.FlushAcks(context.Background())
		for _, record := range records {
			if answer, found := answers.Load(record.Partition); found {
				say("answer", record, answer)
			}
		}
	}
}
