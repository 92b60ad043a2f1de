package main

import (
	"context"
	"fmt"
	"time"

	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

type saramaGo struct{}

// Sarama leaves SCRAM to the application.
type conversation struct{ *scram.ClientConversation }

func (c *conversation) Begin(user, password, identity string) error {
	hash := map[string]scram.HashGeneratorFcn{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}[mechanism]
	c.ClientConversation = must(hash.NewClient(user, password, identity)).NewConversation()
	return nil
}

func (saramaGo) config() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	login := &config.Net.SASL
	login.Enable, login.Mechanism, login.User, login.Password = mechanism != "", sarama.SASLMechanism(mechanism), "admin", password
	login.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &conversation{} }
	return config
}

func (s saramaGo) write(codec string, records [][]string) {
	config := s.config()
	check(config.Producer.Compression.UnmarshalText([]byte(codec)))
	config.Producer.Idempotent, config.Producer.RequiredAcks, config.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
	var messages []*sarama.ProducerMessage
	for _, record := range records {
		messages = append(messages, &sarama.ProducerMessage{Topic: topic, Key: sarama.StringEncoder(record[0]),
			Value: sarama.StringEncoder(record[1]), Headers: []sarama.RecordHeader{{Key: []byte("name"), Value: []byte("value")}}})
	}
	check(must(sarama.NewSyncProducer([]string{server}, config)).SendMessages(messages))
}

func (s saramaGo) read(count int) {
	messages := must(must(sarama.NewConsumer([]string{server}, s.config())).ConsumePartition(topic, 0, sarama.OffsetOldest)).Messages()
	for range count {
		message := <-messages
		show(0, message.Offset, message.Key, message.Value)
	}
}

func (saramaGo) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaGo) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (saramaGo) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		session.MarkMessage(message, "")
		show(message.Partition, message.Offset, message.Key, message.Value)
	}
	return nil
}

func (s saramaGo) member(ctx context.Context, mode, name string) {
	config := s.config()
	if mode == "static" {
		config.Consumer.Group.InstanceId, config.Consumer.Group.Session.Timeout = name, time.Minute
	}
	group := must(sarama.NewConsumerGroup([]string{server}, topic, config))
	for ctx.Err() == nil {
		check(group.Consume(ctx, []string{topic}, s))
	}
	check(group.Close())
}

func (s saramaGo) admin() {
	client := must(sarama.NewClusterAdmin([]string{server}, s.config()))
	first, second := "1000000", "2000000"
	check(client.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: 2, ReplicationFactor: 1,
		ConfigEntries: map[string]*string{"retention.ms": &first}}, false))
	check(client.CreatePartitions(topic, 3, nil, false))
	check(client.IncrementalAlterConfig(sarama.TopicResource, topic,
		map[string]sarama.IncrementalAlterConfigsEntry{"retention.ms": {Value: &second}}, false))
	fmt.Println(*must(client.ListTopics())[topic].ConfigEntries["retention.ms"])
	check(client.DeleteTopic("old"))
	for group := range must(client.ListConsumerGroups()) {
		fmt.Println(group)
	}
}
