package main

// The workflows that sleep beside the load `timers`.

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.temporal.io/api/serviceerror"
)

const (
	sleepLength = 24 * time.Hour
	// Sleepers are started in batches, so that no backlog of first tasks grows in the server's memory.
	sleeperBatch   = 1000
	sleeperClients = 64
)

// startSleepers returns when all of them have reached their timers.
func startSleepers(server system, prefix string, count int) error {
	start := func(ctx context.Context, id string) error {
		return server.start(ctx, id, "Sleeper", sleepLength.Milliseconds())
	}

	for first := 0; first < count; first += sleeperBatch {
		end := min(first+sleeperBatch, count)
		if err := forEachSleeper(prefix, first, end, start); err != nil {
			return err
		}
		if err := awaitSleepers(server, end); err != nil {
			return err
		}
	}
	return nil
}

func awaitSleepers(server system, wanted int) error {
	ctx, cancel := context.WithTimeout(context.Background(), wholeTimeout)
	defer cancel()

	for {
		count, err := server.sleepers(ctx)
		if err != nil || count >= wanted {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("only %d of %d workflows sleep after %s", count, wanted, wholeTimeout)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// terminateSleepers clears a server that outlives the measurement. Sleepers that were never started are no error.
func terminateSleepers(server system, prefix string, count int) error {
	api, isTemporal := server.(*temporal)
	if !isTemporal {
		return errors.New("-terminate needs the address of Temporal's API")
	}

	return forEachSleeper(prefix, 0, count, func(ctx context.Context, id string) error {
		err := api.nextClient().TerminateWorkflow(ctx, id, "", "the measurement is over")
		if _, isAbsent := errors.AsType[*serviceerror.NotFound](err); isAbsent {
			return nil
		}
		return err
	})
}

// forEachSleeper calls `action` for the ids with the numbers from `first` to before `end`, some at a time, until one fails.
func forEachSleeper(prefix string, first, end int, action call) error {
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)

	var (
		taken   atomic.Int64
		waiting sync.WaitGroup
	)
	for range sleeperClients {
		waiting.Go(func() {
			for ctx.Err() == nil {
				number := first + int(taken.Add(1)) - 1
				if number >= end {
					return
				}

				bounded, cancel := context.WithTimeout(ctx, wholeTimeout)
				if err := action(bounded, fmt.Sprintf("%s-%d", prefix, number)); err != nil {
					fail(err)
				}
				cancel()
			}
		})
	}

	waiting.Wait()
	return context.Cause(ctx)
}
