// Workflows with a bug that a server without faults does not show, and their tests.
//
// `planted BUG` tests the workflow with that bug, and `planted fixed` all workflows without theirs.
package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"time"

	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

const queue = "planted"

var cart = map[string]int{"a": 1, "b": 2, "c": 3, "d": 4, "e": 5, "f": 6, "g": 7, "h": 8, "i": 9, "j": 10, "k": 11, "l": 12}

func Price(item string) (int, error) { return cart[item], nil }

func Prices(ctx workflow.Context, isFixed bool) (map[string]int, error) {
	ctx = workflow.WithStartToCloseTimeout(ctx, 10*time.Second)
	// A new map each time, as one that is decoded from an input.
	items := slices.Collect(maps.Keys(maps.Collect(maps.All(cart))))
	if isFixed {
		slices.Sort(items)
	}
	var futures []workflow.Future
	for _, item := range items {
		futures = append(futures, workflow.ExecuteActivity(ctx, Price, item))
	}
	prices := map[string]int{}
	for index, future := range futures {
		var price int
		if err := future.Get(ctx, &price); err != nil {
			return nil, err
		}
		prices[items[index]] = price
	}
	return prices, nil
}

func Reminder(ctx workflow.Context, isFixed bool) (bool, error) {
	now := time.Now
	if isFixed {
		now = func() time.Time { return workflow.Now(ctx) }
	}
	began := now()
	if err := workflow.Sleep(ctx, 300*time.Millisecond); err != nil || now().Sub(began) < 200*time.Millisecond {
		return false, err
	}
	return true, workflow.ExecuteActivity(workflow.WithStartToCloseTimeout(ctx, 10*time.Second), Price, "a").Get(ctx, nil)
}

func Poll(ctx workflow.Context, isFixed bool) (int, error) {
	votes, count := workflow.GetSignalChannel(ctx, "vote"), 0
	if err := workflow.SetQueryHandler(ctx, "count", func() (int, error) { return count, nil }); err != nil {
		return 0, err
	}
	for count < 2 {
		votes.Receive(ctx, nil)
		count++
	}
	for isFixed && votes.ReceiveAsync(nil) {
		count++
	}
	return count, nil
}

func start(c client.Client, id string, code any, isFixed bool) client.WorkflowRun {
	return must(c.ExecuteWorkflow(context.Background(), client.StartWorkflowOptions{ID: id, TaskQueue: queue}, code, isFixed))
}

func result[T any](run client.WorkflowRun) (value T) {
	check(run.Get(context.Background(), &value))
	return value
}

var tests = map[string]func(client.Client, bool) bool{
	"map_order": func(c client.Client, isFixed bool) bool {
		return maps.Equal(result[map[string]int](start(c, "prices", Prices, isFixed)), cart)
	},
	"wall_clock": func(c client.Client, isFixed bool) bool {
		return result[bool](start(c, "reminder", Reminder, isFixed))
	},
	"signal_lost_at_close": func(c client.Client, isFixed bool) bool {
		run, accepted := start(c, "poll", Poll, isFixed), 0
		must(c.QueryWorkflow(context.Background(), "poll", "", "count"))
		for _, wait := range []time.Duration{0, 0, 200 * time.Millisecond} {
			time.Sleep(wait)
			if c.SignalWorkflow(context.Background(), "poll", "", "vote", nil) == nil {
				accepted++
			}
		}
		return result[int](run) == accepted
	},
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	c := must(client.Dial(client.Options{HostPort: os.Getenv("TEMPORAL_ADDRESS")}))
	w := worker.New(c, queue, worker.Options{})
	w.RegisterWorkflow(Prices)
	w.RegisterWorkflow(Reminder)
	w.RegisterWorkflow(Poll)
	w.RegisterActivity(Price)
	check(w.Start())
	bug := os.Args[1]
	for _, name := range slices.Sorted(maps.Keys(tests)) {
		if (bug == name || bug == "fixed") && !tests[name](c, bug == "fixed") {
			check(fmt.Errorf("%s: the result is wrong", name))
		}
	}
}
