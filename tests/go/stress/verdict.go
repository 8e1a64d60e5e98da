package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/temporalproto"
)

const (
	// An outbox counts as deep if at least this many messages wait in it when the new shard begins to serve.
	deepOutbox = 1_000

	// Parts of workflow ids. The simulator's oracles expect the two prefixes.
	floodInfix      = ".flood-"
	scheduledPrefix = "scheduled-"
	versionedPrefix = "versioned-"
)

// awaitAllClosed waits for the workflows that no client waits for, such as those that their parent's end terminates.
func (r *round) awaitAllClosed() error {
	return r.poll("the end of all workflows", func(context.Context) error {
		open, err := r.list("ExecutionStatus = 'Running'")
		if err == nil && len(open) > 0 {
			return fmt.Errorf("%d are open, such as %s", len(open), open[0].WorkflowId)
		}
		return err
	})
}

// checkDataDirectories stops the nodes, and runs `mainstay data check` on each.
func (r *round) checkDataDirectories() {
	// The check compares less in a shard that is being split.
	_, err := r.awaitNoSplit()
	r.check(err)

	var started []*node
	for _, node := range r.cluster.allNodes() {
		if node.process != nil {
			node.requestStop()
			started = append(started, node)
		}
	}

	for _, node := range started {
		r.check(node.awaitStop(r.lane.timeout))
	}

	for _, node := range started {
		ctx, cancel := context.WithTimeout(r.ctx, r.lane.timeout)
		if _, err := r.cluster.current.run(ctx, "data", "check", node.dataDir); err != nil {
			r.violate("[data-check] %v", err)
		}
		cancel()
	}
}

// judge applies the simulator's oracles to the export. Each line that they print is a violation.
func (r *round) judge() error {
	ctx, cancel := context.WithTimeout(r.ctx, 10*time.Minute)
	defer cancel()

	output, err := exec.CommandContext(ctx, r.lane.judge, "judge", r.directory).CombinedOutput()
	if err == nil {
		return nil
	}

	exit, hasExited := errors.AsType[*exec.ExitError](err)
	if !hasExited || exit.ExitCode() != exitViolation || len(output) == 0 {
		return fmt.Errorf("the judge failed: %w: %s", err, output)
	}
	for line := range strings.Lines(string(output)) {
		r.violate("%s", strings.TrimSpace(line))
	}
	return nil
}

// writeNamedHistories writes the histories of the workflows that violations name, as JSON for people to read.
func (r *round) writeNamedHistories(histories []runHistory) error {
	violations := strings.Join(r.violations, "\n")

	for _, run := range histories {
		if !strings.Contains(violations, run.execution.WorkflowId) {
			continue
		}

		text, err := temporalproto.CustomJSONMarshalOptions{Indent: " "}.Marshal(run.history)
		if err != nil {
			return err
		}
		name := fmt.Sprint(run.execution.WorkflowId, "_", run.execution.RunId, ".json")
		if err := os.WriteFile(filepath.Join(r.directory, name), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// countHistories adds to the tally what the histories show to have happened.
func (r *round) countHistories(histories []runHistory) {
	tally := &r.lane.tally
	countOfEvent := map[enums.EventType]count{
		enums.EVENT_TYPE_CHILD_WORKFLOW_EXECUTION_STARTED:     countChildren,
		enums.EVENT_TYPE_EXTERNAL_WORKFLOW_EXECUTION_SIGNALED: countWorkflowSignals,
		enums.EVENT_TYPE_ACTIVITY_TASK_COMPLETED:              countActivities,
		enums.EVENT_TYPE_NEXUS_OPERATION_COMPLETED:            countNexusOperations,
	}

	for _, run := range histories {
		tally.add(countRuns, 1)
		tally.add(countEvents, len(run.history.Events))

		if strings.HasPrefix(run.execution.WorkflowId, scheduledPrefix) {
			tally.add(countScheduledRuns, 1)
		}
		if strings.HasPrefix(run.execution.WorkflowId, versionedPrefix) {
			tally.add(countVersionedRuns, 1)
		}

		for _, event := range run.history.Events {
			if kind, isCounted := countOfEvent[event.EventType]; isCounted {
				tally.add(kind, 1)
			}
		}
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()

	var depths []string
	for _, split := range r.splits {
		// A node that is killed just then does not log the time, and such a split does not count as deep.
		servedAt, isKnown := r.servedAt[split.target]
		if !isKnown {
			depths = append(depths, "unknown")
			continue
		}

		depth := outboxDepth(histories, split.stormFamily, servedAt)
		depths = append(depths, fmt.Sprint(depth))
		if depth >= deepOutbox {
			tally.add(countDeepSplits, 1)
		}
	}
	r.say("messages in the flooded outbox at each split: %s", strings.Join(depths, ", "))
}

// outboxDepth is the number of signals that the floods of a storm had sent by this time, less those that were acknowledged.
func outboxDepth(histories []runHistory, stormFamily string, at time.Time) int {
	depth := 0
	for _, run := range histories {
		if !strings.HasPrefix(run.execution.WorkflowId, stormFamily+floodInfix) {
			continue
		}

		for _, event := range run.history.Events {
			if event.EventTime.AsTime().After(at) {
				continue
			}
			switch event.EventType {
			case enums.EVENT_TYPE_SIGNAL_EXTERNAL_WORKFLOW_EXECUTION_INITIATED:
				depth++
			case enums.EVENT_TYPE_EXTERNAL_WORKFLOW_EXECUTION_SIGNALED, enums.EVENT_TYPE_SIGNAL_EXTERNAL_WORKFLOW_EXECUTION_FAILED:
				depth--
			}
		}
	}
	return depth
}
