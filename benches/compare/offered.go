package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"
)

// A workflow that takes longer has failed.
const patience = 5 * time.Second

// offer runs workflows that arrive at random, at a mean rate. Latency counts from when one was due, so a slow server cannot lower its load.
// A failed workflow counts with the latency `patience`.
func offer(run call, rate float64, warmup, duration time.Duration) {
	var (
		lock    sync.Mutex
		took    []time.Duration
		result  figures
		waiting sync.WaitGroup
	)
	random, began := rand.New(rand.NewPCG(1, 1)), time.Now()
	for number, at := 0, time.Duration(0); at < warmup+duration; number++ {
		due, counts := began.Add(at), at >= warmup
		time.Sleep(time.Until(due))
		waiting.Go(func() {
			ctx, cancel := context.WithDeadline(context.Background(), due.Add(patience))
			defer cancel()
			err := run(ctx, fmt.Sprintf("offered-%d-%d", began.UnixNano(), number))
			lock.Lock()
			defer lock.Unlock()
			if counts && err == nil {
				took = append(took, time.Since(due))
			} else if counts {
				took, result.Failed, result.Failure = append(took, patience), result.Failed+1, err.Error()
			}
		})
		at += time.Duration(random.ExpFloat64() / rate * float64(time.Second))
	}
	waiting.Wait()
	slices.Sort(took)
	result.Completed = len(took) - result.Failed
	result.PerSecond = float64(result.Completed) / duration.Seconds()
	if len(took) > 0 {
		result.MedianMs = took[len(took)/2].Seconds() * 1000
		result.P99Ms = took[len(took)*99/100].Seconds() * 1000
	}
	_ = json.NewEncoder(os.Stdout).Encode(result)
}
