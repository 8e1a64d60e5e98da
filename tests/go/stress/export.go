package main

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"sync"

	"go.temporal.io/api/common/v1"
	"go.temporal.io/api/history/v1"
	"go.temporal.io/api/workflowservice/v1"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"
)

// `sim/harness/src/runner/judge/export.rs` reads these two files.
const (
	historiesFile = "histories.bin"
	ledgerFile    = "ledger.json"
)

// A ledger has what the servers told the clients. It is safe for concurrent use.
type ledger struct {
	mutex sync.Mutex

	ClosedRuns []string          `json:"closed_runs,omitempty"`
	Signals    []signalRecord    `json:"signals,omitempty"`
	Updates    []updateRecord    `json:"updates,omitempty"`
	Schedules  []scheduleRecord  `json:"schedules,omitempty"`
	Promotions []promotionRecord `json:"promotions,omitempty"`
}

type signalRecord struct {
	WorkflowID   string `json:"workflow_id"`
	Name         string `json:"name"`
	Acknowledged bool   `json:"acknowledged"`
}

type updateRecord struct {
	WorkflowID string `json:"workflow_id"`
	RunID      string `json:"run_id"`
	ID         string `json:"id"`
	Result     string `json:"result"`
}

type scheduleRecord struct {
	ID              string `json:"id"`
	IntervalSeconds int    `json:"interval_s"`
	Actions         int    `json:"actions"`
}

type promotionRecord struct {
	Build          string `json:"build"`
	RampPercentage int    `json:"ramp_percentage"`
	RequestedNanos int64  `json:"requested_ns"`
}

func (l *ledger) noteClosed(runID string) {
	appendLocked(&l.mutex, &l.ClosedRuns, runID)
}

func (l *ledger) noteSignal(signal signalRecord) {
	appendLocked(&l.mutex, &l.Signals, signal)
}

func (l *ledger) noteUpdate(update updateRecord) {
	appendLocked(&l.mutex, &l.Updates, update)
}

func (l *ledger) noteSchedule(schedule scheduleRecord) {
	appendLocked(&l.mutex, &l.Schedules, schedule)
}

func (l *ledger) notePromotion(promotion promotionRecord) {
	appendLocked(&l.mutex, &l.Promotions, promotion)
}

func appendLocked[T any](mutex *sync.Mutex, records *[]T, record T) {
	mutex.Lock()
	defer mutex.Unlock()

	*records = append(*records, record)
}

// A runHistory is a run with all its events.
type runHistory struct {
	execution *common.WorkflowExecution
	history   *history.History
}

func execution(workflowID, runID string) *common.WorkflowExecution {
	return &common.WorkflowExecution{WorkflowId: workflowID, RunId: runID}
}

// export reads the history of every run, and writes the files for the judge. The load must have ended.
func (r *round) export() ([]runHistory, error) {
	executions, err := r.list("")
	if err != nil {
		return nil, err
	}

	var histories []runHistory
	var encoded bytes.Buffer
	for _, execution := range executions {
		history, err := r.readHistory(execution)
		if err != nil {
			return nil, err
		}
		histories = append(histories, runHistory{execution: execution, history: history})

		for _, message := range []proto.Message{execution, history} {
			if _, err := protodelim.MarshalTo(&encoded, message); err != nil {
				return nil, err
			}
		}
	}
	if err := os.WriteFile(filepath.Join(r.directory, historiesFile), encoded.Bytes(), 0o644); err != nil {
		return nil, err
	}

	ledger, err := json.MarshalIndent(&r.ledger, "", " ")
	if err != nil {
		return nil, err
	}
	return histories, os.WriteFile(filepath.Join(r.directory, ledgerFile), ledger, 0o644)
}

// list returns all runs that match a filter.
func (r *round) list(filter string) ([]*common.WorkflowExecution, error) {
	request := &workflowservice.ListWorkflowExecutionsRequest{Namespace: namespace, Query: filter, PageSize: 1_000}

	var executions []*common.WorkflowExecution
	for {
		var page *workflowservice.ListWorkflowExecutionsResponse
		err := r.call("the list of workflows", func(ctx context.Context) (err error) {
			page, err = r.client.WorkflowService().ListWorkflowExecutions(ctx, request)
			return err
		})
		if err != nil {
			return nil, err
		}

		for _, info := range page.Executions {
			executions = append(executions, info.Execution)
		}
		if len(page.NextPageToken) == 0 {
			return executions, nil
		}
		request.NextPageToken = page.NextPageToken
	}
}

func (r *round) readHistory(execution *common.WorkflowExecution) (*history.History, error) {
	request := &workflowservice.GetWorkflowExecutionHistoryRequest{Namespace: namespace, Execution: execution}

	whole := &history.History{}
	for {
		var page *workflowservice.GetWorkflowExecutionHistoryResponse
		err := r.call("the history of "+execution.WorkflowId, func(ctx context.Context) (err error) {
			page, err = r.client.WorkflowService().GetWorkflowExecutionHistory(ctx, request)
			return err
		})
		if err != nil {
			return nil, err
		}

		whole.Events = append(whole.Events, page.GetHistory().GetEvents()...)
		if len(page.NextPageToken) == 0 {
			return whole, nil
		}
		request.NextPageToken = page.NextPageToken
	}
}
