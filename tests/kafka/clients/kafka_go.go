package main

import (
	"context"
	"fmt"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/segmentio/kafka-go/sasl/scram"
)

type kafkaGo struct{}

func (kafkaGo) login() sasl.Mechanism {
	return map[string]sasl.Mechanism{
		"PLAIN":         plain.Mechanism{Username: "admin", Password: password},
		"SCRAM-SHA-256": must(scram.Mechanism(scram.SHA256, "admin", password)),
		"SCRAM-SHA-512": must(scram.Mechanism(scram.SHA512, "admin", password)),
	}[mechanism]
}

func (k kafkaGo) write(codec string, records [][]string) {
	writer := kafka.Writer{Addr: kafka.TCP(server), Topic: topic, RequiredAcks: kafka.RequireAll, BatchSize: len(records),
		Transport: &kafka.Transport{SASL: k.login()}}
	check(writer.Compression.UnmarshalText([]byte(codec)))
	var messages []kafka.Message
	for _, record := range records {
		messages = append(messages, kafka.Message{Key: []byte(record[0]), Value: []byte(record[1]),
			Headers: []kafka.Header{{Key: "name", Value: []byte("value")}}})
	}
	check(writer.WriteMessages(background, messages...))
	check(writer.Close())
}

func (k kafkaGo) read(count int) {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{server}, Topic: topic, Dialer: &kafka.Dialer{SASLMechanism: k.login()}})
	for range count {
		message := must(reader.ReadMessage(background))
		show(0, message.Offset, message.Key, message.Value)
	}
}

func (kafkaGo) member(ctx context.Context, _, _ string) {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{server}, Topic: topic, GroupID: topic, MaxWait: time.Second})
	for {
		message, err := reader.FetchMessage(ctx)
		if ctx.Err() != nil {
			break
		}
		check(err)
		_ = reader.CommitMessages(background, message) // may fail during a rebalance
		show(int32(message.Partition), message.Offset, message.Key, message.Value)
	}
	check(reader.Close())
}

func (kafkaGo) admin() {
	client := kafka.Client{Addr: kafka.TCP(server)}
	check(must(client.CreateTopics(background, &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{{Topic: topic, NumPartitions: 2,
		ReplicationFactor: 1, ConfigEntries: []kafka.ConfigEntry{{ConfigName: "retention.ms", ConfigValue: "1000000"}}}}})).Errors[topic])
	check(must(client.CreatePartitions(background, &kafka.CreatePartitionsRequest{
		Topics: []kafka.TopicPartitionsConfig{{Name: topic, Count: 3}}})).Errors[topic])
	check(must(client.IncrementalAlterConfigs(background, &kafka.IncrementalAlterConfigsRequest{
		Resources: []kafka.IncrementalAlterConfigsRequestResource{{ResourceType: kafka.ResourceTypeTopic, ResourceName: topic,
			Configs: []kafka.IncrementalAlterConfigsRequestConfig{{Name: "retention.ms", Value: "2000000"}}}}})).Resources[0].Error)
	fmt.Println(must(client.DescribeConfigs(background, &kafka.DescribeConfigsRequest{Resources: []kafka.DescribeConfigRequestResource{{
		ResourceType: kafka.ResourceTypeTopic, ResourceName: topic, ConfigNames: []string{"retention.ms"}}}})).
		Resources[0].ConfigEntries[0].ConfigValue)
	check(must(client.DeleteTopics(background, &kafka.DeleteTopicsRequest{Topics: []string{"old"}})).Errors["old"])
	for _, group := range must(client.ListGroups(background, &kafka.ListGroupsRequest{})).Groups {
		fmt.Println(group.GroupID)
	}
}
