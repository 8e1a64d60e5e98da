package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

const payloadBytes = 50_000

// ended counts the workflows of the kind "steps" that this process completed.
var ended atomic.Int64

// A shape is a workflow with its arguments.
type shape struct {
	workflow  any
	arguments []any
}

func shapeOf(kind string, activities int) (shape, error) {
	switch kind {
	case "steps":
		return shape{Steps, []any{activities}}, nil
	case "payloads":
		// Random text, of which gzip saves a third and LZ4 nothing.
		var payload strings.Builder
		for payload.Len() < payloadBytes {
			payload.WriteString(rand.Text())
		}
		return shape{Payloads, []any{activities, payload.String()}}, nil
	case "children":
		return shape{Parent, []any{activities}}, nil
	case "training":
		return shape{Order, []any{strings.Repeat("item ", 60)}}, nil
	}
	return shape{}, fmt.Errorf("-workflow must be steps, payloads, children or training, got %q", kind)
}

func register(own worker.Worker) {
	for _, one := range []any{Steps, Payloads, Parent, Child, Order} {
		own.RegisterWorkflow(one)
	}
	own.RegisterActivity(Nothing)
	own.RegisterActivity(Echo)
}

func withActivities(ctx workflow.Context) workflow.Context {
	return workflow.WithActivityOptions(ctx, workflow.ActivityOptions{StartToCloseTimeout: time.Minute})
}

// Nothing is an activity without input and result.
func Nothing(context.Context) error { return nil }

// Echo is an activity that returns its input.
func Echo(_ context.Context, payload string) (string, error) { return payload, nil }

// Steps runs activities one after the other.
func Steps(ctx workflow.Context, activities int) error {
	for range activities {
		if err := workflow.ExecuteActivity(withActivities(ctx), Nothing).Get(ctx, nil); err != nil {
			return err
		}
	}
	if !workflow.IsReplaying(ctx) {
		ended.Add(1)
	}
	return nil
}

// Payloads passes a payload through its activities, and returns it.
func Payloads(ctx workflow.Context, activities int, payload string) (string, error) {
	for range activities {
		if err := workflow.ExecuteActivity(withActivities(ctx), Echo, payload).Get(ctx, &payload); err != nil {
			return "", err
		}
	}
	return payload, nil
}

// Parent starts children side by side, signals each, and waits for all.
func Parent(ctx workflow.Context, children int) error {
	var all []workflow.ChildWorkflowFuture
	for range children {
		all = append(all, workflow.ExecuteChildWorkflow(ctx, Child))
	}
	for _, child := range all {
		if err := child.SignalChildWorkflow(ctx, "go", nil).Get(ctx, nil); err != nil {
			return err
		}
	}
	for _, child := range all {
		if err := child.Get(ctx, nil); err != nil {
			return err
		}
	}
	return nil
}

// Child waits for a signal, with a timer that does not fire.
func Child(ctx workflow.Context) error {
	if got, _ := workflow.GetSignalChannel(ctx, "go").ReceiveWithTimeout(ctx, time.Hour, nil); !got {
		return fmt.Errorf("no signal came")
	}
	return nil
}

// Order trains the packaged build, and is never measured: a marker, a deadline, activities side by side and in sequence, and a memo.
func Order(ctx workflow.Context, items string) (string, error) {
	ctx = withActivities(ctx)
	workflow.GetVersion(ctx, "order", workflow.DefaultVersion, 1)
	deadline, cancel := workflow.WithCancel(ctx)
	defer cancel()
	workflow.NewTimer(deadline, time.Hour)
	for _, width := range []int{1, 2, 1, 1, 1} {
		var all []workflow.Future
		for range width {
			all = append(all, workflow.ExecuteActivity(ctx, Echo, items))
		}
		for _, one := range all {
			if err := one.Get(ctx, &items); err != nil {
				return "", err
			}
		}
	}
	return items, workflow.UpsertMemo(ctx, map[string]any{"state": "shipped"})
}
