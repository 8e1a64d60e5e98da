package main

// The workflows that train the packaged build. They are never measured.

import (
	"context"
	"strings"
	"time"

	"go.temporal.io/sdk/workflow"
)

const claimRounds = 2

var orderItems = strings.Repeat("item ", 60)

// Echo is an activity that returns its input.
func Echo(_ context.Context, payload string) (string, error) { return payload, nil }

// Order has a marker, a deadline, activities side by side and in sequence, and a memo.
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

// Claim has what an order lacks, all at the same time: a child, a timer that fires, and a few messages from its client.
func Claim(ctx workflow.Context, rounds int) (sums, error) {
	var total sums
	approvals := 0
	if err := workflow.SetQueryHandler(ctx, "query", func() (sums, error) { return total, nil }); err != nil {
		return total, err
	}

	// An approval takes an activity, so it is accepted in one workflow task and completed in another.
	approve := func(ctx workflow.Context, amount int) (int, error) {
		err := workflow.ExecuteActivity(withActivities(ctx), Echo, "approved").Get(ctx, nil)
		approvals++
		total.Updates += amount
		return total.Updates, err
	}
	if err := workflow.SetUpdateHandler(ctx, "update", approve); err != nil {
		return total, err
	}

	replacement := workflow.ExecuteChildWorkflow(ctx, Order, orderItems)
	reminder := workflow.NewTimer(ctx, 20*time.Millisecond)
	for range rounds {
		var amount int
		workflow.GetSignalChannel(ctx, "signal").Receive(ctx, &amount)
		total.Signals += amount
	}

	err := workflow.Await(ctx, func() bool { return approvals >= rounds && reminder.IsReady() && workflow.AllHandlersFinished(ctx) })
	if err == nil {
		err = replacement.Get(ctx, nil)
	}
	return total, err
}
