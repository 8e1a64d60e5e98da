package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// How long a workflow may take where all are awaited.
const wholeTimeout = 5 * time.Minute

// A call runs one workflow with this id to its end, and checks its result.
type call func(ctx context.Context, id string) error

type figures struct {
	Completed int     `json:"completed"`
	PerSecond float64 `json:"per_second"`
	MedianMs  float64 `json:"median_ms"`
	P99Ms     float64 `json:"p99_ms"`
	Failed    int     `json:"failed"`
	Failure   string  `json:"failure,omitempty"`
}

// A tally collects the outcomes of workflows from many goroutines.
type tally struct {
	lock      sync.Mutex
	latencies []time.Duration
	failed    int
	failure   string
}

// add counts a workflow. A failed one has its place in the percentiles too.
func (t *tally) add(latency time.Duration, err error) {
	t.lock.Lock()
	defer t.lock.Unlock()

	t.latencies = append(t.latencies, latency)
	if err != nil {
		t.failed++
		t.failure = err.Error()
	}
}

// print writes the figures of a measured time of this length, and returns them.
func (t *tally) print(span time.Duration) figures {
	t.lock.Lock()
	defer t.lock.Unlock()

	count := len(t.latencies)
	result := figures{Completed: count - t.failed, Failed: t.failed, Failure: t.failure}
	result.PerSecond = float64(result.Completed) / span.Seconds()
	if count > 0 {
		slices.Sort(t.latencies)
		result.MedianMs = t.latencies[count/2].Seconds() * 1000
		result.P99Ms = t.latencies[count*99/100].Seconds() * 1000
	}

	_ = json.NewEncoder(os.Stdout).Encode(result)
	return result
}

// newIDs returns a source of workflow ids that no earlier run has used.
func newIDs() func() string {
	prefix := fmt.Sprintf("compare-%d", time.Now().UnixNano())
	var number atomic.Int64
	return func() string { return fmt.Sprintf("%s-%d", prefix, number.Add(1)) }
}

// measureWindow keeps clients busy throughout, and counts the workflows that end within the measured time. That suits short workflows.
func measureWindow(run call, clients int, warmup, duration time.Duration) figures {
	ctx, cancel := context.WithCancel(context.Background())
	var (
		isMeasuring atomic.Bool
		outcomes    tally
		waiting     sync.WaitGroup
	)
	nextID := newIDs()
	for range clients {
		waiting.Go(func() {
			for ctx.Err() == nil {
				began := time.Now()
				err := run(ctx, nextID())
				if ctx.Err() == nil && isMeasuring.Load() {
					outcomes.add(time.Since(began), err)
				}
			}
		})
	}

	time.Sleep(warmup)
	began := time.Now()
	isMeasuring.Store(true)
	fmt.Println("begin")
	time.Sleep(duration)
	isMeasuring.Store(false)
	result := outcomes.print(time.Since(began))

	cancel()
	waiting.Wait()
	return result
}

// measureWhole measures from an idle server to an idle server. Workflows that take seconds end in waves, so a window would count the work
// of some and the ends of others. `generate` starts workflows for the given time, and waits for them.
func measureWhole(warmup, duration time.Duration, generate func(time.Duration) *tally) {
	warm := generate(warmup)
	fmt.Println("begin")
	if warm.failed > 0 {
		warm.print(warmup)
		return
	}

	began := time.Now()
	outcomes := generate(duration)
	outcomes.print(time.Since(began))
}

// keepBusy has each client run one workflow after the other. None begins once the time is over.
func keepBusy(run call, clients int, span time.Duration) *tally {
	var (
		outcomes tally
		waiting  sync.WaitGroup
	)
	nextID := newIDs()
	end := time.Now().Add(span)
	for range clients {
		waiting.Go(func() {
			for began := time.Now(); began.Before(end); began = time.Now() {
				ctx, cancel := context.WithTimeout(context.Background(), wholeTimeout)
				err := run(ctx, nextID())
				cancel()
				outcomes.add(time.Since(began), err)
			}
		})
	}

	waiting.Wait()
	return &outcomes
}
