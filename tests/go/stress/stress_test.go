package main

import (
	"errors"
	"fmt"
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

func TestWrongFlagsAreNamed(t *testing.T) {
	for _, arguments := range []string{"-nodes 2", "-splits 0", "-splits 61", "-flood 0", "-timeout 0s", "-backlog -1", "-binary /does/not/exist"} {
		words := strings.Fields(arguments)
		if _, err := parseOptions(words); !strings.Contains(fmt.Sprint(err), words[0]) {
			t.Errorf("%s: got the error %v", arguments, err)
		}
	}
}
