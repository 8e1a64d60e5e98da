// Command load keeps a number of clients busy. Each starts a workflow of a few activities, waits for its result, and starts the next. Workers run in
// this process. It prints `begin` when the measured time begins, and its figures as one line of JSON at the end of it.
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.temporal.io/sdk/client"
	sdklog "go.temporal.io/sdk/log"
	"go.temporal.io/sdk/worker"
)

const taskQueue = "compare"

// A call runs one workflow with this id to its end.
type call func(ctx context.Context, id string) error

// credentials for servers that ask for them: a file with the authority of their certificates, and an API key.
type credentials struct{ authority, key string }

func (given credentials) apply(options *client.Options) error {
	if given.key != "" {
		options.Credentials = client.NewAPIKeyStaticCredentials(given.key)
	}
	if given.authority == "" {
		return nil
	}
	text, err := os.ReadFile(given.authority)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(text)
	options.ConnectionOptions.TLS = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	return err
}

// temporal calls servers that speak Temporal's API, each from its own share of the clients, and has a worker at each if it works.
func temporal(addresses []string, namespace string, started shape, known credentials, works bool) (call, start, func(), error) {
	// One worker polls at most 1,000 times a second, which is 250 workflows.
	if len(addresses) == 1 {
		addresses = slices.Repeat(addresses, 2)
	}
	logger := sdklog.NewStructuredLogger(slog.New(slog.DiscardHandler))
	var clients []client.Client
	var workers []worker.Worker
	stop := func() {
		for _, one := range workers {
			one.Stop()
		}
		for _, one := range clients {
			one.Close()
		}
	}
	for number, address := range addresses {
		options := client.Options{HostPort: address, Namespace: namespace, Logger: logger, Identity: fmt.Sprintf("load-%d-%d", os.Getpid(), number)}
		err := known.apply(&options)
		var one client.Client
		if err == nil {
			one, err = client.Dial(options)
		}
		if err != nil {
			stop()
			return nil, nil, nil, err
		}
		clients = append(clients, one)
		if !works {
			continue
		}
		own := worker.New(one, taskQueue, worker.Options{
			MaxConcurrentWorkflowTaskPollers: max(4, 16/len(addresses)),
			MaxConcurrentActivityTaskPollers: max(4, 16/len(addresses)),
		})
		register(own)
		if err := own.Start(); err != nil {
			stop()
			return nil, nil, nil, err
		}
		workers = append(workers, own)
	}
	var next atomic.Int64
	execute := func(ctx context.Context, id string) (client.WorkflowRun, error) {
		one := clients[int(next.Add(1))%len(clients)]
		return one.ExecuteWorkflow(ctx, client.StartWorkflowOptions{ID: id, TaskQueue: taskQueue}, started.workflow, started.arguments...)
	}
	toItsEnd := func(ctx context.Context, id string) error {
		run, err := execute(ctx, id)
		if err != nil {
			return err
		}
		return run.Get(ctx, nil)
	}
	begin := func(ctx context.Context, id string) error {
		_, err := execute(ctx, id)
		return err
	}
	return toItsEnd, begin, stop, nil
}

// posted calls addresses by HTTP, in turn; ID in them stands for the workflow's id.
func posted(addresses []string, activities int) call {
	transport := &http.Transport{MaxIdleConnsPerHost: 1024}
	body := fmt.Appendf(nil, `{"steps":%d}`, activities)
	var next atomic.Int64
	return func(ctx context.Context, id string) error {
		address := addresses[int(next.Add(1))%len(addresses)]
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.ReplaceAll(address, "ID", id), bytes.NewReader(body))
		if err != nil {
			return err
		}
		request.Header.Set("content-type", "application/json")
		answer, err := transport.RoundTrip(request)
		if err == nil && answer.StatusCode == http.StatusConflict {
			answer.Body.Close()
			answer, err = attach(ctx, transport, *request.URL)
		}
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		if err == nil && answer.StatusCode/100 != 2 {
			err = fmt.Errorf("%s: %s", answer.Status, text)
		}
		return err
	}
}

// attach waits for a workflow of Restate that was begun already: a cluster repeats a call when a leader changes, and then refuses its own repetition.
func attach(ctx context.Context, transport http.RoundTripper, address url.URL) (*http.Response, error) {
	address.Path = "/restate/workflow" + strings.TrimSuffix(address.Path, "run") + "attach"
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address.String(), nil)
	if err != nil {
		return nil, err
	}
	return transport.RoundTrip(request)
}

type figures struct {
	Completed int     `json:"completed"`
	PerSecond float64 `json:"per_second"`
	MedianMs  float64 `json:"median_ms"`
	P99Ms     float64 `json:"p99_ms"`
	Failed    int     `json:"failed"`
	Failure   string  `json:"failure,omitempty"`
}

func measure(run call, clients int, warmup, duration time.Duration) figures {
	ctx, cancel := context.WithCancel(context.Background())
	var (
		counts  atomic.Bool
		number  atomic.Int64
		lock    sync.Mutex
		took    []time.Duration
		result  figures
		waiting sync.WaitGroup
	)
	prefix := fmt.Sprintf("compare-%d", time.Now().UnixNano())
	for range clients {
		waiting.Go(func() {
			for ctx.Err() == nil {
				began := time.Now()
				err := run(ctx, fmt.Sprintf("%s-%d", prefix, number.Add(1)))
				if ctx.Err() != nil || !counts.Load() {
					continue
				}
				lock.Lock()
				if err == nil {
					took = append(took, time.Since(began))
				} else {
					result.Failed++
					result.Failure = err.Error()
				}
				lock.Unlock()
			}
		})
	}
	time.Sleep(warmup)
	began := time.Now()
	counts.Store(true)
	fmt.Println("begin")
	time.Sleep(duration)
	counts.Store(false)
	seconds := time.Since(began).Seconds()
	lock.Lock()
	slices.Sort(took)
	result.Completed = len(took)
	result.PerSecond = float64(len(took)) / seconds
	if len(took) > 0 {
		result.MedianMs = took[len(took)/2].Seconds() * 1000
		result.P99Ms = took[len(took)*99/100].Seconds() * 1000
	}
	lock.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(result)
	cancel()
	waiting.Wait()
	return result
}

func main() {
	addresses := flag.String("addresses", "127.0.0.1:7233", "of Temporal's API, or URLs to post to; several with commas")
	namespace := flag.String("namespace", "default", "to work in, which must exist")
	activities := flag.Int("activities", 3, "of a workflow")
	clients := flag.Int("clients", 64, "that are busy at a time; with 0 there are only workers")
	warmup := flag.Duration("warmup", 3*time.Second, "before the measured time")
	duration := flag.Duration("duration", 10*time.Second, "measured time")
	authority := flag.String("authority", "", "a file with the authority of the server's certificate")
	key := flag.String("key", "", "an API key")
	rate := flag.Float64("flood", 0, "has no workers, and starts so many workflows a second, whatever becomes of them")
	offered := flag.Float64("offer", 0, "runs so many workflows a second, in place of clients that wait for each other")
	parts := flag.Int("parts", 1, "of the measured time, which workers without clients tell one by one")
	kind := flag.String("workflow", "steps", "steps, payloads (50 KB through each activity), children (instead of activities) or training")
	works := flag.Bool("workers", true, "false if they run in another process")
	flag.Parse()
	all := strings.Split(*addresses, ",")
	run, stop := posted(all, *activities), func() {}
	var begin start
	if !strings.HasPrefix(all[0], "http") {
		started, err := shapeOf(*kind, *activities)
		if err == nil {
			run, begin, stop, err = temporal(all, *namespace, started, credentials{*authority, *key}, *works && *rate == 0)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	switch {
	case *rate > 0 && begin != nil:
		flood(begin, *rate, *warmup, *duration)
		return
	case *offered > 0:
		offer(run, *offered, *warmup, *duration)
		return
	case *clients == 0:
		work(*warmup, *duration, *parts)
		return
	}
	result := measure(run, *clients, *warmup, *duration)
	stop()
	if result.Completed == 0 {
		fmt.Fprintln(os.Stderr, "no workflow completed:", result.Failure)
		os.Exit(1)
	}
}
