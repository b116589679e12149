package scrub

import (
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// SendOrder goes from the owner to a standby's seat. It tells the standby of the scrubs, and asks for its progress.
var SendOrder = api.OfHost[Order, Report]("verify.scrub", rpc.Plain)

// Order is the leader's request to another copy.
type Order struct {
	// History replaces the copy's. If it is nil, the copy replies with its own instead.
	History *history `json:"history,omitempty"`
}

// Report is a copy's progress.
type Report struct {
	History *history `json:"history,omitempty"` // see [Order]
	// Round is that of the pass which the other fields describe.
	Round events.Instant `json:"round,omitzero"`
	// NotScrubbed is why the copy cannot take part now or, if Done is set, the error that has ended its pass.
	api.ScrubbedCopy
	Done    bool   `json:"done,omitempty"`
	Reading bool   `json:"reading,omitempty"` // it does not wait for its turn
	Size    uint64 `json:"size"`              // bytes that the copy stores
}

func (r Report) finished(round events.Instant) bool { return r.Done && r.Round == round }

// absent reports whether the copy cannot take part now.
func (r Report) absent() bool { return !r.Done && r.NotScrubbed != "" }

// summarize adds up the copies' reports to the result of a scrub job. failure is the first error that has made a copy
// give up its scrub, or empty.
func summarize(reports []Report, now events.Instant) (result *api.ScrubResult, failure string) {
	result = &api.ScrubResult{Ended: now}
	for _, r := range reports {
		result.Copies = append(result.Copies, r.ScrubbedCopy)
		result.CheckedBytes += r.CheckedBytes
		result.RepairedBlocks += r.RepairedBlocks
		result.DamagedBlocks += r.DamagedBlocks
		result.UnprovenBlocks += r.UnprovenBlocks
		result.DifferingBlocks = max(result.DifferingBlocks, r.DifferingBlocks) // each copy in a dispute reports it
		if r.Done && r.NotScrubbed != "" && failure == "" {
			failure = fmt.Sprintf("at node %s: %s", r.Name(), r.NotScrubbed)
		}
	}
	return result, failure
}

// describe converts a scrub job of the named directory to its API form. reports has the latest progress of each copy,
// which is used only while the job is open.
func describe(name string, j jobRecord, reports []Report) api.Job {
	out := api.Job{
		ID:        j.id(),
		Name:      name,
		Type:      events.JobScrub,
		State:     events.JobIsConcluded,
		Ending:    j.Ending,
		End:       1,
		Bandwidth: j.Bandwidth,
		Error:     prose.Read(j.Error),
		Created:   j.Created,
		Ended:     j.Ended,
		Automatic: j.Automatic,
		Scrub:     j.Result,
	}
	if j.Ending == events.JobCompleted && j.Result != nil {
		out.End = max(j.Result.CheckedBytes, 1)
		out.Cur = out.End
	}
	if !j.open() {
		return out
	}

	var size uint64
	begun := !j.Automatic // only an automatic job waits for its turn
	for _, r := range reports {
		size += r.Size
		switch {
		case r.finished(j.Round):
			out.Cur += r.Size
			begun = true
		case r.Round == j.Round:
			out.Cur += min(r.CheckedBytes, r.Size)
			begun = begun || r.Reading
		}
	}
	out.End = max(size, 1)
	out.Cur = min(out.Cur, out.End-1) // Cur == End would suggest that the job has completed
	switch {
	case j.Paused:
		out.State = events.JobIsPaused
	case begun:
		out.State = events.JobIsRunning
	default:
		out.State = events.JobIsCreated
	}
	return out
}
