package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

// In a curve of latency, a workflow that takes longer has failed.
const patience = 5 * time.Second

// offer runs workflows that arrive at random, at a mean rate. Latency counts from when one was due, so a slow server cannot lower its load.
// A failed workflow counts with the latency `timeout`. The seed is fixed, so every server gets the same arrivals.
func offer(run call, rate float64, warmup, duration, timeout time.Duration) *tally {
	var (
		outcomes tally
		waiting  sync.WaitGroup
	)
	nextID := newIDs()
	random := rand.New(rand.NewPCG(1, 1))
	began := time.Now()

	for at := time.Duration(0); at < warmup+duration; at += time.Duration(random.ExpFloat64() / rate * float64(time.Second)) {
		due := began.Add(at)
		isMeasured := at >= warmup
		time.Sleep(time.Until(due))

		waiting.Go(func() {
			ctx, cancel := context.WithDeadline(context.Background(), due.Add(timeout))
			defer cancel()

			err := run(ctx, nextID())
			latency := time.Since(due)
			if err != nil {
				latency = timeout
			}
			if isMeasured {
				outcomes.add(latency, err)
			}
		})
	}

	waiting.Wait()
	return &outcomes
}
