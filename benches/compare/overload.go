package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.temporal.io/api/serviceerror"
)

// start begins a workflow with this id and does not wait for its result.
type start func(ctx context.Context, id string) error

// What a server does with more than it can bear.
type overloaded struct {
	Offered  float64 `json:"offered_per_second"`
	Started  float64 `json:"started_per_second"`
	MedianMs float64 `json:"start_median_ms"`
	P99Ms    float64 `json:"start_p99_ms"`
	Refused  int     `json:"refused"`
	Failed   int     `json:"failed"`
	Failure  string  `json:"failure,omitempty"`
	// Of this process, which server and workers lack if they share the machine.
	Cores float64 `json:"cores"`
}

// processorSeconds are those that this process has taken.
func processorSeconds() float64 {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

// work tells how many workflows the workers of this process complete, whoever starts them: a line for each part of the time.
func work(warmup, duration time.Duration, parts int) {
	time.Sleep(warmup)
	fmt.Println("begin")
	for range parts {
		before, began := ended.Load(), time.Now()
		time.Sleep(duration / time.Duration(parts))
		count := int(ended.Load() - before)
		_ = json.NewEncoder(os.Stdout).Encode(figures{Completed: count, PerSecond: float64(count) / time.Since(began).Seconds()})
	}
}

// flood starts so many workflows a second, whatever becomes of them, each as patiently as the SDK is. It prints its figures as `measure` does.
func flood(begin start, rate float64, warmup, duration time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var (
		counts atomic.Bool
		lock   sync.Mutex
		took   []time.Duration
		result overloaded
	)
	one := func(id string) {
		began := time.Now()
		err := begin(ctx, id)
		if ctx.Err() != nil || !counts.Load() {
			return
		}
		lock.Lock()
		defer lock.Unlock()
		var exhausted *serviceerror.ResourceExhausted
		switch {
		case err == nil:
			took = append(took, time.Since(began))
		case errors.As(err, &exhausted):
			result.Refused++
		default:
			result.Failed++
			result.Failure = err.Error()
		}
	}
	prefix := fmt.Sprintf("overload-%d", time.Now().UnixNano())
	offered := 0
	// Offers what is due by the clock, so that a slow machine offers as much as a fast one.
	offer := func(during time.Duration) int {
		began, first := time.Now(), offered
		for time.Since(began) < during {
			for due := first + int(time.Since(began).Seconds()*rate); offered < due; offered++ {
				go one(fmt.Sprintf("%s-%d", prefix, offered))
			}
			time.Sleep(5 * time.Millisecond)
		}
		return offered - first
	}
	offer(warmup)
	began, taken := time.Now(), processorSeconds()
	counts.Store(true)
	fmt.Println("begin")
	count := offer(duration)
	counts.Store(false)
	seconds := time.Since(began).Seconds()
	lock.Lock()
	defer lock.Unlock()
	result.Cores = (processorSeconds() - taken) / seconds
	slices.Sort(took)
	result.Offered, result.Started = float64(count)/seconds, float64(len(took))/seconds
	if len(took) > 0 {
		result.MedianMs = took[len(took)/2].Seconds() * 1000
		result.P99Ms = took[len(took)*99/100].Seconds() * 1000
	}
	_ = json.NewEncoder(os.Stdout).Encode(result)
}
