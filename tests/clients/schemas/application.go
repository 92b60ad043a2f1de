// The application of ../test_schema_clients.py with franz-go. It encodes and decodes with the schemas that the registry
// serves, not with those that it has registered.
package main

import (
	"context"
	"encoding/json"
	"os"
	"strings"

	"github.com/bufbuild/protocompile"
	"github.com/hamba/avro/v2"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
)

type command struct {
	Topic, Schema, ReferenceName, ReferenceSubject, ReferenceSchema string
	Type                                                            sr.SchemaType
	Value                                                           map[string]any
	Count                                                           int
}

var (
	ctx      = context.Background()
	header   sr.ConfluentHeader
	servers  = kgo.SeedBrokers(strings.Split(os.Args[1], ",")...)
	registry = must(sr.NewClient(sr.URLs(strings.Split(os.Args[2], ",")...)))
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func referenced(reference sr.SchemaReference) string {
	return must(registry.SchemaByVersion(ctx, reference.Subject, reference.Version)).Schema.Schema
}

func avroSchema(schema sr.Schema) avro.Schema {
	cache := &avro.SchemaCache{}
	for _, reference := range schema.References {
		must(avro.ParseWithCache(referenced(reference), "", cache))
	}
	return must(avro.ParseWithCache(schema.Schema, "", cache))
}

func newMessage(schema sr.Schema) proto.Message {
	sources := map[string]string{"main.proto": schema.Schema}
	for _, reference := range schema.References {
		sources[reference.Name] = referenced(reference)
	}

	resolver := &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(sources)}
	compiler := protocompile.Compiler{Resolver: resolver}
	return dynamicpb.NewMessage(must(compiler.Compile(ctx, "main.proto"))[0].Messages().Get(0))
}

func encode(id int, value map[string]any) []byte {
	schema, text := must(registry.SchemaByID(ctx, id)), must(json.Marshal(value))

	switch schema.Type {
	case sr.TypeAvro:
		return append(must(header.AppendEncode(nil, id, nil)), must(avro.Marshal(avroSchema(schema), value))...)
	case sr.TypeProtobuf:
		message := newMessage(schema)
		check(protojson.Unmarshal(text, message))
		return append(must(header.AppendEncode(nil, id, []int{0})), must(proto.Marshal(message))...)
	}
	return append(must(header.AppendEncode(nil, id, nil)), text...)
}

func decode(data []byte) (value map[string]any) {
	id, data, err := header.DecodeID(data)
	check(err)

	switch schema := must(registry.SchemaByID(ctx, id)); schema.Type {
	case sr.TypeAvro:
		check(avro.Unmarshal(avroSchema(schema), data, &value))
		return value
	case sr.TypeProtobuf:
		_, data, err = header.DecodeIndex(data, 1)
		check(err)
		message := newMessage(schema)
		check(proto.Unmarshal(data, message))
		data = must(protojson.Marshal(message))
	}
	check(json.Unmarshal(data, &value))
	return value
}

func write(producer *kgo.Client, c command) {
	inner := must(registry.CreateSchema(ctx, c.ReferenceSubject, sr.Schema{Schema: c.ReferenceSchema, Type: c.Type}))
	references := []sr.SchemaReference{{Name: c.ReferenceName, Subject: inner.Subject, Version: inner.Version}}
	schema := sr.Schema{Schema: c.Schema, Type: c.Type, References: references}

	id := must(registry.CreateSchema(ctx, c.Topic+"-value", schema)).ID
	check(producer.ProduceSync(ctx, &kgo.Record{Topic: c.Topic, Value: encode(id, c.Value)}).FirstErr())
}

func read(c command) (values []any) {
	consumer := must(kgo.NewClient(servers, kgo.ConsumeTopics(c.Topic)))
	defer consumer.Close()

	for len(values) < c.Count {
		for _, record := range consumer.PollFetches(ctx).Records() {
			values = append(values, decode(record.Value))
		}
	}
	return values
}

func main() {
	producer := must(kgo.NewClient(servers))

	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c command
		var values []any
		check(input.Decode(&c))

		if c.Value != nil {
			write(producer, c)
		} else {
			values = read(c)
		}
		check(json.NewEncoder(os.Stdout).Encode(values))
	}
}
