// The application of README.md with three libraries for Go.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
)

type library interface {
	write(codec string, records [][]string)
	read(count int)
	member(ctx context.Context, mode, name string)
	admin()
}

var (
	server, topic       = os.Args[2], os.Args[4]
	mechanism, password = os.Getenv("MECHANISM"), os.Getenv("PASSWORD")
	background          = context.Background()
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

func show(partition int32, offset int64, key, value []byte) {
	fmt.Printf("%d %d %s %s\n", partition, offset, key, value)
}

func main() {
	client := map[string]library{"kafka-go": kafkaGo{}, "franz-go": franzGo{}, "sarama": saramaGo{}}[os.Args[1]]
	switch os.Args[3] {
	case "write":
		var records [][]string
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			records = append(records, strings.Fields(lines.Text()))
		}
		client.write(os.Args[5], records)
	case "read":
		client.read(must(strconv.Atoi(os.Args[5])))
	case "member":
		ctx, cancel := context.WithCancel(background)
		go func() {
			must(io.ReadAll(os.Stdin))
			cancel()
		}()
		client.member(ctx, os.Args[5], os.Args[6])
	case "worker":
		ctx, cancel := context.WithCancel(background)
		go func() {
			bufio.NewScanner(os.Stdin).Scan()
			cancel()
		}()
		franzGo{}.worker(ctx)
	case "copy":
		client.(interface{ copy(count int) }).copy(must(strconv.Atoi(os.Args[5])))
	case "each":
		franzGo{}.each(os.Args[5:])
	case "admin":
		client.admin()
	}
}
