package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/workflow"
)

const (
	// No worker polls this queue, so a signal to a sink costs only its event.
	sinkQueue = "sinks"
	// The large tasks of floods must not hold up those of parents.
	floodQueue = "floods"
	// A workflow takes 10,000 signals. These sinks have room for the largest floods, and for the parents.
	sinksPerRange   = 6
	maxFloodSignals = 25_000

	// Many small floods cost less than a few large ones: with assertions, a server counts a run's pending signals at each change.
	floodSize = 150

	parentCount    = 8
	maxParentSteps = 150
	// A child costs several commits, and with one in each step the parents would slow each other down.
	stepsPerChild = 5
	// A parent with this many events has taken its first step.
	eventsOfBusyParent = 12
	signalsPerStep     = 3
	parentStepPause    = time.Millisecond
)

// A storm is the heavy load around one split, move or restart. It is aimed at the slots that move:
//
//   - Floods fill the outbox of one shard, so that reading it takes long.
//   - Parents on all shards keep sending signals and starting children, whether or not the earlier ones have arrived.
//   - Sinks receive the signals.
type storm struct {
	*round
	// The ids of its workflows begin with this and a dot.
	family string
	sinks  []string

	// The goroutines that drive floods and parents.
	senders sync.WaitGroup
	parents []client.WorkflowRun
}

// stormTargets tells a workflow where to send.
type stormTargets struct {
	NamespaceID string
	Sinks       []string
	ChildSlots  slotRange
}

// startStorm returns when the floods have filled the outbox, and the parents are sending.
// The caller must call stop, also after an error.
func (r *round) startStorm(moving slotRange, shards []shardStatus) (*storm, error) {
	r.stormsBegun++
	s := &storm{round: r, family: fmt.Sprint("storm-", r.stormsBegun)}

	for _, slots := range []slotRange{moving, allSlots} {
		for range sinksPerRange {
			id := slots.workflowID(r.namespaceID, fmt.Sprint(s.family, ".sink-", len(s.sinks)))
			if _, err := r.start(id, sinkQueue, "Sink"); err != nil {
				return s, err
			}
			s.sinks = append(s.sinks, id)
		}
	}

	// A busy server paces starts. So the parents start before the floods, and wait for a signal.
	targets := stormTargets{NamespaceID: r.namespaceID, Sinks: s.sinks, ChildSlots: moving}
	for number := range parentCount {
		id := fmt.Sprint(s.family, ".parent-", number)
		run, err := r.start(id, mainQueue, Parent, targets)
		if err != nil {
			return s, err
		}
		s.parents = append(s.parents, run)
	}

	lastFlood, err := s.startFloods(chooseFloodSlots(shards))
	if err != nil {
		return s, err
	}
	if err := s.awaitEvents(lastFlood, floodSize); err != nil {
		return s, err
	}

	for _, parent := range s.parents {
		s.senders.Go(func() { r.check(r.notify(parent.GetID(), beginSignal)) })
	}
	return s, s.awaitEvents(s.parents[0].GetID(), eventsOfBusyParent)
}

// chooseFloodSlots returns half of a shard, so that the floods still share an outbox if their own shard is split.
func chooseFloodSlots(shards []shardStatus) slotRange {
	// Work that a node does for each shard in turn begins with the first, and a delay there holds up all others.
	shard := slices.MinFunc(shards, func(a, b shardStatus) int { return cmp.Compare(a.Group, b.Group) })
	if rand.IntN(4) == 0 {
		shard = shards[rand.IntN(len(shards))]
	}

	if rand.IntN(2) == 0 {
		return shard.lowerHalf()
	}
	return shard.upperHalf()
}

// startFloods returns when all floods have started, with the id of the last one. A server takes their signals in much faster
// than it delivers them, so most still wait at the split.
func (s *storm) startFloods(slots slotRange) (string, error) {
	// Messages to these sinks must wait while their slots are frozen. That leaves the server's time to the parents.
	movingSinks := s.sinks[:sinksPerRange]

	var starts sync.WaitGroup
	var id string
	failures := make([]error, s.size.floodSignals/floodSize)
	for number := range failures {
		floodID := slots.workflowID(s.namespaceID, fmt.Sprint(s.family, floodInfix, number))
		id = floodID

		starts.Go(func() {
			run, err := s.start(floodID, floodQueue, Flood, movingSinks)
			failures[number] = err
			if err == nil {
				s.senders.Go(func() { s.check(s.await(run)) })
			}
		})
	}
	starts.Wait()

	return id, errors.Join(failures...)
}

// awaitEvents waits until the history of a workflow has so many events.
func (s *storm) awaitEvents(id string, count int64) error {
	return s.repeat("the progress of "+id, retryInterval, func(error) bool { return true }, func(ctx context.Context) error {
		description, err := s.client.DescribeWorkflowExecution(ctx, id, "")
		if length := description.GetWorkflowExecutionInfo().GetHistoryLength(); err == nil && length < count {
			return fmt.Errorf("it has %d events", length)
		}
		return err
	})
}

// stop lets the storm die down in the background. The returned channel is closed when all its workflows have ended.
func (s *storm) stop() <-chan struct{} {
	ended := make(chan struct{})

	s.load.Go(func() {
		defer close(ended)

		for _, parent := range s.parents {
			s.senders.Go(func() { s.check(s.finish(parent)) })
		}
		s.senders.Wait()

		for _, sink := range s.sinks {
			s.check(s.call("the termination of "+sink, func(ctx context.Context) error {
				return ignoreNotFound(s.client.TerminateWorkflow(ctx, sink, "", "the storm is over"))
			}))
		}
	})
	return ended
}

// Flood sends many signals at once, and waits until all have arrived.
func Flood(ctx workflow.Context, sinks []string) error {
	var pending []workflow.Future
	for number := range floodSize {
		pending = append(pending, signalSink(ctx, sinks, number))
	}
	return awaitAll(ctx, pending)
}

// Parent sends signals and starts children from when it is told to begin until it is told to finish, and then waits for all of them.
func Parent(ctx workflow.Context, targets stormTargets) error {
	id := workflow.GetInfo(ctx).WorkflowExecution.ID
	finish := workflow.GetSignalChannel(ctx, finishSignal)

	begin := workflow.GetSignalChannel(ctx, beginSignal)
	if err := workflow.Await(ctx, func() bool { return begin.Len() > 0 || finish.Len() > 0 }); err != nil {
		return err
	}

	var pending []workflow.Future
	for step := 0; step < maxParentSteps && finish.Len() == 0; step++ {
		for number := range signalsPerStep {
			pending = append(pending, signalSink(ctx, targets.Sinks, step*signalsPerStep+number))
		}

		// A child's start, its release and its result are messages too, and the last goes out from the moving slots.
		if step%stepsPerChild == 0 {
			childID := targets.ChildSlots.workflowID(targets.NamespaceID, fmt.Sprint(id, ".child-", step))
			childCtx := workflow.WithChildOptions(ctx, workflow.ChildWorkflowOptions{WorkflowID: childID})
			pending = append(pending, workflow.ExecuteChildWorkflow(childCtx, Echo, childID))
		}

		if err := workflow.Sleep(ctx, parentStepPause); err != nil {
			return err
		}
	}
	return awaitAll(ctx, pending)
}

// signalSink sends a signal whose name is unique, and begins as the simulator's oracle expects.
func signalSink(ctx workflow.Context, sinks []string, number int) workflow.Future {
	name := fmt.Sprint("external-", workflow.GetInfo(ctx).WorkflowExecution.ID, "-", number)
	return workflow.SignalExternalWorkflow(ctx, sinks[number%len(sinks)], "", name, nil)
}
