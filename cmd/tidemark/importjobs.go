package main

import (
	"fmt"

	"tidemark/cmd/tidemark/internal/journaltext"
	"tidemark/events"
)

// importsOf returns the events to execute for a fact or a change. Jobs and restore points belong to their original
// directory, so only a job's effect on images and snapshots is imported.
func importsOf(number int, l journaltext.Line, fact events.Event) ([]importLine, error) {
	switch e := fact.(type) {
	case events.JobCreated, events.JobChanged, events.JobConcluded,
		events.HistoryConfigured, events.RestorePointSet, events.RestorePointsDropped:
		return nil, nil
	case events.JobBecameReady:
		return nil, notImportable("an active commit became ready")
	case events.ImageRestored:
		return nil, notImportable("an image was restored")
	case events.JobDecided:
		return importsOfDecision(number, l, e)
	}
	one, err := importOfLine(number, l, fact)
	return []importLine{one}, err
}

// importsOfDecision returns the plain facts that have the effect of a job's decision.
func importsOfDecision(number int, l journaltext.Line, e events.JobDecided) ([]importLine, error) {
	const byName = 1 // stands for any number: images and snapshots are matched by name
	switch {
	case e.Ending == events.JobPivoted, e.Ending == events.JobStopped, e.Ending == events.JobAbandoned:
		return nil, notImportable(fmt.Sprintf("an active commit was %s", e.Ending))
	case len(e.Remove) != len(l.Snapshots):
		return nil, fmt.Errorf("%w: it does not name its snapshots", errLine)
	case e.Ending == events.JobCompleted && len(e.Remove) == 0 && l.Image != "": // a commit removes some, and a restore has no image
		return importsOf(number, l, events.ImageFlattened{Image: byName})
	}
	var lines []importLine
	for i, snapshot := range e.Remove {
		l.Snapshot = l.Snapshots[i]
		one, err := importOfLine(number, l, events.SnapshotRemoved{Image: byName, Snapshot: snapshot})
		if err != nil {
			return nil, err
		}
		lines = append(lines, one)
	}
	return lines, nil
}

func notImportable(what string) error {
	return fmt.Errorf("%w: here %s, which rests on layers that an export does not hold; copy the images as they are now instead", errLine, what)
}
