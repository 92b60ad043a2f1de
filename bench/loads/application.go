// A load in the shape of an application, with franz-go: application SERVERS TOPIC PARTITIONS RATE SIZE PRODUCERS
//
// It writes a first record to each partition, and starts a group of consumers. Then it prints a line, and producers
// send RATE records per second with random keys, in an open loop. For each line of standard input, it prints the
// latencies since the line before. A latency runs from the time at which a record was scheduled until a consumer has
// it. At the end of the input, it checks that every record arrived.
//
// After the line "catch-up SECONDS", another consumer first reads the topic from its start, for at most that time.
// If APPLICATION_TLS_CA names the certificate of a CA, all connections use TLS.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"log"
	"math/rand"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const consumers = 4

var (
	servers, topic         = strings.Split(os.Args[1], ","), os.Args[2]
	partitions, rate, size = number(3), number(4), number(5)
	producers              = number(6)
	ctx                    = context.Background()
	origin                 = time.Now()

	lock      sync.Mutex          // guards the next three
	positions = map[int32]int64{} // the next offset of each partition that was read
	latencies []time.Duration
	received  int
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func number(argument int) int {
	value, err := strconv.Atoi(os.Args[argument])
	check(err)
	return value
}

func until(what string, condition func() bool) {
	for begin := time.Now(); time.Since(begin) < time.Minute; time.Sleep(10 * time.Millisecond) {
		lock.Lock()
		done := condition()
		lock.Unlock()
		if done {
			return
		}
	}
	log.Fatal("timed out waiting until ", what)
}

func connect(options ...kgo.Opt) *kgo.Client {
	if path := os.Getenv("APPLICATION_TLS_CA"); path != "" {
		pem, err := os.ReadFile(path)
		check(err)
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(pem)
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots, ServerName: "localhost"}))
	}

	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(servers...), kgo.DefaultProduceTopic(topic),
		kgo.ProducerLinger(time.Millisecond), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.DisableClientMetrics())...)
	check(err)
	return client
}

// The first records have no key.
func writeFirstRecords() {
	client := connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()
	records := make([]*kgo.Record, partitions)
	for i := range records {
		records[i] = &kgo.Record{Partition: int32(i), Value: make([]byte, size)}
	}
	check(client.ProduceSync(ctx, records...).FirstErr())
}

func consume(client *kgo.Client) {
	for {
		fetches := client.PollFetches(ctx)
		now := time.Since(origin)
		lock.Lock()
		fetches.EachRecord(func(record *kgo.Record) {
			if record.Offset < positions[record.Partition] {
				return // read again after a rebalance
			}
			positions[record.Partition] = record.Offset + 1
			if record.Key != nil {
				latencies = append(latencies, now-time.Duration(binary.BigEndian.Uint64(record.Value)))
				received++
			}
		})
		lock.Unlock()
	}
}

func startGroup() {
	var generations [consumers]atomic.Int32
	for i := range generations {
		go consume(connect(kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.Balancers(kgo.RangeBalancer()),
			kgo.HeartbeatInterval(500*time.Millisecond), kgo.FetchMaxWait(500*time.Millisecond),
			kgo.OnPartitionsAssigned(func(_ context.Context, client *kgo.Client, _ map[string][]int32) {
				_, generation := client.GroupMetadata()
				generations[i].Store(generation)
			})))
	}
	until("the group is stable and has read the first records", func() bool {
		for i := range generations {
			if generations[i].Load() != generations[0].Load() {
				return false
			}
		}
		return len(positions) == partitions
	})
}

// Returns the number of records that were sent.
func produce(stop *atomic.Bool) (sent int) {
	clients := make([]*kgo.Client, producers)
	for i := range clients {
		clients[i] = connect()
	}
	noise := make([]byte, size) // nothing is compressed, so all values can have the same bytes
	rand.Read(noise)

	for begin := time.Since(origin); !stop.Load(); sent++ {
		due := begin + time.Duration(sent)*time.Second/time.Duration(rate)
		time.Sleep(due - time.Since(origin))
		bytes := make([]byte, 8+size)
		binary.BigEndian.PutUint64(bytes, rand.Uint64())
		copy(bytes[8:], noise)
		binary.BigEndian.PutUint64(bytes[8:], uint64(due))
		clients[sent%producers].Produce(ctx, kgo.KeySliceRecord(bytes[:8], bytes[8:]), func(_ *kgo.Record, err error) { check(err) })
	}
	return sent
}

// Reads as many records as the topic has now, unless the time ends before. Returns MB/s.
func catchUp(limit time.Duration) float64 {
	lock.Lock()
	backlog := received
	lock.Unlock()

	client := connect(kgo.ConsumeTopics(topic))
	defer client.Close()
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	begin, count := time.Now(), 0
	for count < backlog && limited.Err() == nil {
		count += client.PollFetches(limited).NumRecords()
	}
	return float64(count*size) / 1e6 / time.Since(begin).Seconds()
}

func report(command string) {
	more, seconds := "", 0
	if _, err := fmt.Sscanf(command, "catch-up %d", &seconds); err == nil {
		more = fmt.Sprintf(`,"catch_up":%.1f`, catchUp(time.Duration(seconds)*time.Second))
	}

	until("a record arrives", func() bool { return len(latencies) > 0 })
	lock.Lock()
	taken := latencies
	latencies = nil
	lock.Unlock()
	slices.Sort(taken)
	ms := func(percent int) float64 { return taken[len(taken)*percent/100].Seconds() * 1000 }
	fmt.Printf(`{"records":%d,"p50":%.3f,"p99":%.3f%s}`+"\n", len(taken), ms(50), ms(99), more)
}

func main() {
	debug.SetGCPercent(800) // the client shares the cores with the servers
	writeFirstRecords()
	first := time.Since(origin)
	startGroup()
	fmt.Printf(`{"first_s":%.3f}`+"\n", first.Seconds())
	var stop atomic.Bool
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			report(input.Text())
		}
		stop.Store(true)
	}()
	sent := produce(&stop)
	until("every record has arrived", func() bool { return received == sent })
}
