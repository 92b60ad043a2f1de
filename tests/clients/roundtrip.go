// Writes records with a stream, reads them with another one, and cancels that.
//
//	roundtrip SERVER CA_FILE PASSWORD
//
// With an empty CA_FILE it uses neither TLS nor a login.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "roundtrip/streamitpb"
)

const count = 300

func must[T any](result T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return result
}

// From one byte to more than the initial window of HTTP/2.
func value(i int) []byte {
	return bytes.Repeat([]byte{byte(i)}, 1+i*i)
}

func produce(ctx context.Context, api pb.StreamItClient) {
	stream := must(api.ProduceStream(ctx))
	go func() {
		for i := 0; i < count; i++ {
			record := &pb.Record{KnownValue: &pb.Record_Value{Value: value(i)}}
			rows := []*pb.ProducePartition{{Topic: "go", Records: []*pb.Record{record}}}
			must(0, stream.Send(&pb.ProduceStreamRequest{Id: uint64(i + 1), Partitions: rows}))
		}
		must(0, stream.CloseSend())
	}()
	for through := uint64(0); through < count; {
		response := must(stream.Recv())
		for _, result := range response.Results {
			if row := result.Partitions[0]; row.Error.GetCode() != pb.ErrorCode_OK || row.BaseOffset != int64(result.Id-1) {
				log.Panic(result)
			}
		}
		through = response.Through
	}
}

func fetch(ctx context.Context, api pb.StreamItClient) (read int) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream := must(api.FetchStream(ctx, &pb.FetchRequest{Decode: true, Partitions: []*pb.FetchPartition{{Topic: "go"}}}))
	for read < count {
		for _, row := range must(stream.Recv()).Partitions {
			for _, record := range row.Records {
				if record.Offset != int64(read) || !bytes.Equal(record.GetValue(), value(read)) {
					log.Panicf("record %d is wrong", read)
				}
				read++
			}
		}
	}
	return read
}

func main() {
	server, ca, password := os.Args[1], os.Args[2], os.Args[3]
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	security := grpc.WithInsecure()
	if ca != "" {
		security = grpc.WithTransportCredentials(must(credentials.NewClientTLSFromFile(ca, "")))
	}
	connection := must(grpc.Dial(server, security))
	defer connection.Close()
	api := pb.NewStreamItClient(connection)
	fmt.Println(must(health.NewHealthClient(connection).Check(ctx, &health.HealthCheckRequest{})).Status)
	_, err := api.DescribeTopic(ctx, &pb.DescribeTopicRequest{Name: "go"})
	fmt.Println(status.Code(err))
	if ca != "" {
		token := must(api.Login(ctx, &pb.LoginRequest{User: "admin", Password: password})).Token
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
	}
	must(api.CreateTopic(ctx, &pb.CreateTopicRequest{Name: "go", Partitions: 1}))
	produce(ctx, api)
	fmt.Println(fetch(ctx, api))
	fmt.Println(fetch(ctx, api)) // the connection outlives a cancelled stream
}
