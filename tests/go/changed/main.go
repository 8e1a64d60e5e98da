// One workflow under many type names. With CHANGED=1 each name makes the change to the code that it says.
//
// `changed` is the worker. `changed record` makes an open and a closed run of each type, and `changed replayer` prints for each type how
// many of them the SDK's own replayer refuses.
package main

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"go.temporal.io/sdk/activity"
	"go.temporal.io/sdk/client"
	sdklog "go.temporal.io/sdk/log"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

const queue = "changed"

var changes = strings.Fields(`activity_added activity_removed activity_renamed activities_swapped activities_in_parallel activity_made_local
local_activity_made_remote local_activity_removed timer_added timer_removed timer_made_activity child_renamed child_removed child_id_changed
child_signal_removed patch_removed patch_renamed memo_removed update_adds_activity update_drops_activity side_effect_added completes_early
activity_added_before_wait activity_added_before_end continues_as_new nothing`)

func Step() error {
	if witness := os.Getenv("ACTIVITY_WITNESS"); witness != "" {
		return os.WriteFile(witness, nil, 0o600)
	}
	return nil
}

func Shipment(ctx workflow.Context) error {
	if added := os.Getenv("SHIPMENT"); added == "unpatched" || added == "patched" && workflow.GetVersion(ctx, "weigh", workflow.DefaultVersion, 1) == 1 {
		steps{ctx}.run("weigh", false)
	}
	workflow.GetSignalChannel(ctx, "go").Receive(ctx, nil)
	return nil
}

// Leftover runs an activity only under a flag of the SDK. Without it, a value is lost that is sent while a default branch waits.
func Leftover(ctx workflow.Context) error {
	values, isSent := workflow.NewBufferedChannel(ctx, 1), false
	workflow.Go(ctx, func(workflow.Context) { isSent = values.SendAsync(1) })
	selector := workflow.NewSelector(ctx).AddReceive(values, func(workflow.ReceiveChannel, bool) {})
	selector.AddDefault(func() { check(workflow.Await(ctx, func() bool { return isSent })) })
	selector.Select(ctx)
	if selector.HasPending() {
		steps{ctx}.run("report", false)
	}
	return nil
}

// A failed step fails the workflow task.
type steps struct{ workflow.Context }

func (s steps) makes(change string) bool {
	return os.Getenv("CHANGED") == "1" && workflow.GetInfo(s).WorkflowType.Name == change
}

func (s steps) either(change, changed, unchanged string) string {
	if s.makes(change) {
		return changed
	}
	return unchanged
}

func (s steps) times(added, removed string) int {
	switch {
	case s.makes(added):
		return 2
	case s.makes(removed):
		return 0
	}
	return 1
}

func (s steps) start(name string) workflow.Future {
	return workflow.ExecuteActivity(workflow.WithStartToCloseTimeout(s.Context, 10*time.Second), name)
}

func (s steps) run(name string, isLocal bool) {
	if isLocal {
		options := workflow.LocalActivityOptions{StartToCloseTimeout: 10 * time.Second}
		check(workflow.ExecuteLocalActivity(workflow.WithLocalActivityOptions(s.Context, options), Step).Get(s.Context, nil))
	} else {
		check(s.start(name).Get(s.Context, nil))
	}
}

func (s steps) added(change string) {
	if s.makes(change) {
		s.run("audit", false)
	}
}

func (s steps) prepare() {
	s.added("activity_added")
	if !s.makes("activity_removed") {
		s.run(s.either("activity_renamed", "hold", "reserve"), false)
	}
	if s.makes("activities_in_parallel") {
		for _, future := range []workflow.Future{s.start("charge"), s.start("pack")} {
			check(future.Get(s.Context, nil))
		}
	} else {
		for _, name := range strings.Fields(s.either("activities_swapped", "pack charge", "charge pack")) {
			s.run(name, s.makes("activity_made_local"))
		}
	}
	if !s.makes("local_activity_removed") {
		s.run("label", !s.makes("local_activity_made_remote"))
	}
	if s.makes("side_effect_added") {
		workflow.SideEffect(s.Context, func(workflow.Context) any { return 1 })
	}
	for range s.times("timer_added", "timer_removed") {
		if s.makes("timer_made_activity") {
			s.run("audit", false)
		} else {
			check(workflow.Sleep(s.Context, 10*time.Millisecond))
		}
	}
}

func (s steps) ship() {
	if !s.makes("child_removed") {
		id := workflow.GetInfo(s).WorkflowExecution.ID + s.either("child_id_changed", "/parcel", "/shipment")
		child := workflow.ExecuteChildWorkflow(workflow.WithWorkflowID(s.Context, id), s.either("child_renamed", "Parcel", "Shipment"))
		if !s.makes("child_signal_removed") {
			check(child.SignalChildWorkflow(s.Context, "go", nil).Get(s.Context, nil))
		}
		check(child.Get(s.Context, nil))
	}
	if !s.makes("patch_removed") && workflow.GetVersion(s.Context, s.either("patch_renamed", "other", "notify"), workflow.DefaultVersion, 1) == 1 {
		s.run("notify", false)
	}
	if !s.makes("memo_removed") {
		check(workflow.UpsertMemo(s.Context, map[string]any{"stage": "shipped"}))
	}
	s.run("report", false)
}

func Order(ctx workflow.Context) error {
	s, stage := steps{ctx}, "new"
	check(workflow.SetUpdateHandler(ctx, "rate", func(ctx workflow.Context) error {
		check(workflow.Await(ctx, func() bool { return stage == "shipped" }))
		for range s.times("update_adds_activity", "update_drops_activity") {
			steps{ctx}.run("thank", false)
		}
		stage = "rated"
		return nil
	}))
	s.prepare()
	s.ship()
	stage = "shipped"
	if s.makes("completes_early") {
		return nil
	}
	check(workflow.Await(ctx, func() bool { return stage == "rated" }))
	s.added("activity_added_before_wait")
	workflow.GetSignalChannel(ctx, "close").Receive(ctx, nil)
	s.run("archive", false)
	s.added("activity_added_before_end")
	if s.makes("continues_as_new") {
		return workflow.NewContinueAsNewError(ctx, "nothing")
	}
	return nil
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func record(c client.Client, change, state string) {
	ctx, id := context.Background(), change+"-"+state
	run := must(c.ExecuteWorkflow(ctx, client.StartWorkflowOptions{ID: id, TaskQueue: queue}, change))
	options := client.UpdateWorkflowOptions{WorkflowID: id, UpdateName: "rate", WaitForStage: client.WorkflowUpdateStageCompleted}
	check(must(c.UpdateWorkflow(ctx, options)).Get(ctx, nil))
	if state == "closed" {
		check(c.SignalWorkflow(ctx, id, "", "close", nil))
		check(run.Get(ctx, nil))
	}
}

func main() {
	quiet := sdklog.NewStructuredLogger(slog.New(slog.NewTextHandler(io.Discard, nil)))
	c := must(client.Dial(client.Options{HostPort: os.Getenv("TEMPORAL_ADDRESS"), Logger: quiet}))
	w, replayer := worker.New(c, queue, worker.Options{}), worker.NewWorkflowReplayer()
	w.RegisterWorkflow(Shipment)
	w.RegisterWorkflow(Leftover)
	for _, change := range changes {
		w.RegisterWorkflowWithOptions(Order, workflow.RegisterOptions{Name: change})
		replayer.RegisterWorkflowWithOptions(Order, workflow.RegisterOptions{Name: change})
	}
	for _, name := range strings.Fields("audit hold reserve charge pack label notify report thank archive") {
		w.RegisterActivityWithOptions(func() error { return Step() }, activity.RegisterOptions{Name: name})
	}
	states := []string{"open", "closed"}
	switch strings.Join(os.Args[1:], " ") {
	case "record":
		check(w.Start())
		var runs sync.WaitGroup
		for _, change := range changes {
			for _, state := range states {
				runs.Go(func() { record(c, change, state) })
			}
		}
		runs.Wait()
		w.Stop()
	case "replayer":
		refused := map[string]int{}
		for _, change := range changes {
			for _, state := range states {
				execution := workflow.Execution{ID: change + "-" + state}
				if replayer.ReplayWorkflowExecution(context.Background(), c.WorkflowService(), quiet, "default", execution) != nil {
					refused[change]++
				}
			}
		}
		check(json.NewEncoder(os.Stdout).Encode(refused))
	default:
		log.Println(w.Run(worker.InterruptCh()))
	}
}
