// Command load runs workflows on a server that speaks Temporal's API, or on Restate, and checks their results. By default a number of clients
// each start a workflow, wait for its result, and start the next. Temporal's workers run in this process.
//
// It prints `begin` when the measured time begins, and its figures as one line of JSON at the end of it.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"
)

var (
	addresses  = flag.String("addresses", "127.0.0.1:7233", "of Temporal's API, or URLs of Restate's ingress; several with commas")
	namespace  = flag.String("namespace", "default", "to work in, which must exist")
	authority  = flag.String("authority", "", "a file with the authority of the server's certificate")
	key        = flag.String("key", "", "an API key")
	hasWorkers = flag.Bool("workers", true, "false if they run in another process")

	loadName   = flag.String("workflow", "steps", "the load; loads.go lists them")
	activities = flag.Int("activities", 3, "of a workflow")

	clients     = flag.Int("clients", 64, "that are busy at a time; with 0 there are only workers")
	offeredRate = flag.Float64("offer", 0, "runs so many workflows a second, in place of clients that wait for each other")
	floodRate   = flag.Float64("flood", 0, "has no workers, and starts so many workflows a second, whatever becomes of them")

	warmup   = flag.Duration("warmup", 3*time.Second, "before the measured time")
	duration = flag.Duration("duration", 10*time.Second, "measured time")
	whole    = flag.Bool("whole", false, "measures whole workflows: those of the warm-up end first, and the last ones are awaited")
	parts    = flag.Int("parts", 1, "of the measured time, which workers without clients tell one by one")

	sleepers  = flag.Int("sleepers", 0, "only starts so many workflows that sleep for a day")
	prefix    = flag.String("prefix", "sleeper", "of the ids of the sleepers")
	terminate = flag.Bool("terminate", false, "terminates the sleepers with this prefix instead")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func connect() (system, error) {
	all := strings.Split(*addresses, ",")
	if strings.HasPrefix(all[0], "http") {
		return newRestate(all), nil
	}
	return dialTemporal(all, *namespace, credentials{*authority, *key}, *hasWorkers && *floodRate == 0)
}

func run() error {
	chosen, err := loadNamed(*loadName, *activities)
	if err != nil {
		return err
	}
	server, err := connect()
	if err != nil {
		return err
	}
	toItsEnd := func(ctx context.Context, id string) error { return chosen.run(ctx, server, id) }

	// These two leave work behind on purpose, so their workers are not stopped in order.
	switch {
	case *floodRate > 0:
		begin := func(ctx context.Context, id string) error {
			return server.start(ctx, id, chosen.workflow, chosen.next().input)
		}
		flood(begin, *floodRate, *warmup, *duration)
		return nil
	case *clients == 0:
		work(*warmup, *duration, *parts)
		return nil
	}

	defer server.close()
	switch {
	case *terminate:
		return terminateSleepers(server, *prefix, *sleepers)
	case *sleepers > 0:
		return startSleepers(server, *prefix, *sleepers)
	case *offeredRate > 0 && *whole:
		measureWhole(*warmup, *duration, func(span time.Duration) *tally { return offer(toItsEnd, *offeredRate, 0, span, wholeTimeout) })
	case *offeredRate > 0:
		offer(toItsEnd, *offeredRate, *warmup, *duration, patience).print(*duration)
	case *whole:
		measureWhole(*warmup, *duration, func(span time.Duration) *tally { return keepBusy(toItsEnd, *clients, span) })
	default:
		if result := measureWindow(toItsEnd, *clients, *warmup, *duration); result.Completed == 0 {
			return errors.New("no workflow completed: " + result.Failure)
		}
	}
	return nil
}
