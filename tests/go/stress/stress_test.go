package main

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/history/v1"
	"go.temporal.io/api/serviceerror"
	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestOutboxDepthCountsWhatTheStormsFloodsHadPending(t *testing.T) {
	const (
		sent         = enums.EVENT_TYPE_SIGNAL_EXTERNAL_WORKFLOW_EXECUTION_INITIATED
		acknowledged = enums.EVENT_TYPE_EXTERNAL_WORKFLOW_EXECUTION_SIGNALED
	)
	oneEachSecond := func(id string, kinds ...enums.EventType) runHistory {
		run := runHistory{execution: execution(id, ""), history: &history.History{}}
		for second, kind := range kinds {
			event := &history.HistoryEvent{EventType: kind, EventTime: timestamppb.New(time.Unix(int64(second), 0))}
			run.history.Events = append(run.history.Events, event)
		}
		return run
	}
	histories := []runHistory{
		oneEachSecond("storm-1.flood-1", sent, sent, acknowledged, acknowledged),
		oneEachSecond("storm-1.parent-1", sent),
		oneEachSecond("storm-10.flood-1", sent),
	}

	for second, want := range []int{1, 2, 1, 0} {
		if got := outboxDepth(histories, "storm-1", time.Unix(int64(second), 0)); got != want {
			t.Errorf("the depth at second %d is %d, want %d", second, got, want)
		}
	}
}

func TestOnlyErrorsOfFaultsAreRetried(t *testing.T) {
	isRetried := map[error]bool{
		serviceerror.NewUnavailable("no leader"):       true,
		serviceerror.NewDeadlineExceeded("too slow"):   true,
		serviceerror.NewInternal("discarded"):          false,
		serviceerror.NewNotFound("no such workflow"):   false,
		errors.New("an answer that cannot be decoded"): false,
	}

	for err, want := range isRetried {
		if got := isTransient(err); got != want {
			t.Errorf("isTransient(%q) is %t", err, got)
		}
	}
}

func TestStaleReadsAreExcusedOnlyBesideThePreviousRelease(t *testing.T) {
	current, previous := &program{path: "current"}, &program{path: "previous"}
	founder := &node{program: current}
	r := &round{cluster: &cluster{founders: []*node{founder}, current: current}}
	earlier := counterRead{signalsSentAt: time.Now().Add(-time.Hour), acknowledged: 2, seen: 1}
	later := counterRead{signalsSentAt: time.Now().Add(time.Hour), acknowledged: 2, seen: 1}

	r.notePrograms()
	if r.isExcused(earlier) {
		t.Error("a stale read is excused in a round without an upgrade")
	}

	r.cluster.previous = previous
	r.previousLevel = lastLevelWithOvertaking
	founder.program = previous
	r.notePrograms()
	if !r.isExcused(later) {
		t.Error("a stale read is not excused beside the previous release")
	}

	founder.program = current
	r.notePrograms()
	if !r.isExcused(earlier) || r.isExcused(later) {
		t.Error("after the upgrade, only a read that began before it must be excused")
	}

	r.previousLevel++
	if r.isExcused(earlier) {
		t.Error("a stale read is excused beside a release that lacks the race")
	}
}

func TestOnlyOvertakenSignalsAreExcused(t *testing.T) {
	r := &round{previousLevel: lastLevelWithOvertaking}
	r.previousRunsUntil.Store(math.MaxInt64)

	for seen, want := range map[int]bool{7: false, 8: true, 9: true, 10: false, 11: false} {
		read := counterRead{signalsSentAt: time.Now(), acknowledged: 10, seen: seen, seenBefore: 8}
		if got := r.isExcused(read); got != want {
			t.Errorf("isExcused is %t for a read that saw %d of 10 signals, after one that saw 8", got, seen)
		}
	}
}

func TestWrongFlagsAreNamed(t *testing.T) {
	for _, arguments := range []string{"-nodes 2", "-splits 0", "-splits 61", "-flood 0", "-timeout 0s", "-backlog -1", "-binary /does/not/exist"} {
		words := strings.Fields(arguments)
		if _, err := parseOptions(words); !strings.Contains(fmt.Sprint(err), words[0]) {
			t.Errorf("%s: got the error %v", arguments, err)
		}
	}
}
