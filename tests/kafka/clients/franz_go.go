package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type franzGo struct{}

func (franzGo) connect(options ...kgo.Opt) *kgo.Client {
	if mechanism != "" {
		options = append(options, kgo.SASL(map[string]sasl.Mechanism{
			"PLAIN":         plain.Auth{User: "admin", Pass: password}.AsMechanism(),
			"SCRAM-SHA-256": scram.Auth{User: "admin", Pass: password}.AsSha256Mechanism(),
			"SCRAM-SHA-512": scram.Auth{User: "admin", Pass: password}.AsSha512Mechanism(),
			"OAUTHBEARER":   oauth.Auth{Token: password}.AsMechanism(),
		}[mechanism]))
	}
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(server, ",")...))...))
}

func (f franzGo) write(codec string, records [][]string) {
	client := f.connect(kgo.ProducerBatchCompression(map[string]kgo.CompressionCodec{"none": kgo.NoCompression(),
		"gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}[codec]))
	var messages []*kgo.Record
	for _, record := range records {
		messages = append(messages, &kgo.Record{Topic: topic, Key: []byte(record[0]), Value: []byte(record[1]),
			Headers: []kgo.RecordHeader{{Key: "name", Value: []byte("value")}}})
	}
	check(client.ProduceSync(background, messages...).FirstErr())
}

func (f franzGo) each(values []string) {
	client := f.connect()
	for _, value := range values {
		fmt.Println(client.ProduceSync(background, &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr())
	}
}

func (f franzGo) read(count int) {
	client := f.connect(kgo.ConsumeTopics(topic), kgo.Rack(os.Getenv("RACK")))
	for count > 0 {
		fetches := client.PollRecords(background, count)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { show(0, record.Offset, record.Key, record.Value) })
		count -= fetches.NumRecords()
	}
}

func (f franzGo) member(ctx context.Context, mode, name string) {
	options := []kgo.Opt{kgo.ConsumeTopics(topic), kgo.ConsumerGroup(topic)}
	switch mode {
	case "eager":
		options = append(options, kgo.Balancers(kgo.RangeBalancer()))
	case "static":
		options = append(options, kgo.Balancers(kgo.RangeBalancer()), kgo.InstanceID(name))
	}
	client := f.connect(options...)
	for fetches := client.PollFetches(ctx); ctx.Err() == nil; fetches = client.PollFetches(ctx) {
		check(fetches.Err())
		_ = client.CommitUncommittedOffsets(background) // may fail during a rebalance
		fetches.EachRecord(func(record *kgo.Record) { show(record.Partition, record.Offset, record.Key, record.Value) })
	}
	client.Close()
}

func answer(record *kgo.Record) kgo.AckStatus {
	switch kind, _, _ := strings.Cut(string(record.Value), "-"); {
	case kind == "reject":
		return kgo.AckReject
	case kind == "release" || kind == "retry" && record.DeliveryCount() == 1:
		return kgo.AckRelease
	}
	return kgo.AckAccept
}

func (f franzGo) worker(ctx context.Context) {
	var failed sync.Map // the partitions in which an acknowledgement of this poll has failed
	client := f.connect(kgo.ConsumeTopics(topic), kgo.ShareGroup(topic), kgo.ShareMaxRecords(10),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				if result.Err != nil {
					failed.Store(result.Partition, true)
				}
			}
		}))
	report := func(kind string, record *kgo.Record, at time.Time) {
		fmt.Printf("%s %s %d,%d,%d\n", kind, record.Value, record.Partition, record.DeliveryCount(), at.UnixMilli())
	}
	for fetches := client.PollFetches(ctx); ctx.Err() == nil; fetches = client.PollFetches(ctx) {
		check(fetches.Err())
		polled := time.Now()
		failed.Clear()
		for _, record := range fetches.Records() {
			report("delivered", record, polled)
			time.Sleep(5 * time.Millisecond)
			record.Ack(answer(record))
		}
		check(client.FlushAcks(background))
		for _, record := range fetches.Records() {
			if _, lost := failed.Load(record.Partition); !lost && answer(record) == kgo.AckAccept {
				report("confirmed", record, time.Now())
			}
		}
	}
	client.Close()
}

// After an abort the session reads the record again.
func (franzGo) copy(count int) {
	session := must(kgo.NewGroupTransactSession(kgo.SeedBrokers(server), kgo.TransactionalID(topic), kgo.ConsumerGroup(topic),
		kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(100*time.Millisecond)))
	for end := kgo.TryAbort; count > 0; end = !end {
		fetches := session.PollRecords(background, 1)
		check(fetches.Err())
		record := fetches.Records()[0]
		check(session.Begin())
		check(session.ProduceSync(background, &kgo.Record{Topic: "copy", Key: record.Key, Value: record.Value}).FirstErr())
		if must(session.End(background, end)) {
			count--
		}
	}
	session.Close()
}

func (f franzGo) admin() {
	client := kadm.NewClient(f.connect())
	must(client.CreateTopic(background, 2, 1, map[string]*string{"retention.ms": kadm.StringPtr("1000000")}, topic))
	check(must(client.UpdatePartitions(background, 3, topic)).Error())
	check(must(client.AlterTopicConfigs(background, []kadm.AlterConfig{{Name: "retention.ms", Value: kadm.StringPtr("2000000")}}, topic))[0].Err)
	for _, setting := range must(client.DescribeTopicConfigs(background, topic))[0].Configs {
		if setting.Key == "retention.ms" {
			fmt.Println(*setting.Value)
		}
	}
	must(client.DeleteTopic(background, "old"))
	for group := range must(client.ListGroups(background)) {
		fmt.Println(group)
	}
}
