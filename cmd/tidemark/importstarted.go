package main

import (
	"context"
	"maps"
	"slices"

	"tidemark/cmd/tidemark/internal/journaltext"
	"tidemark/events"
)

// startedLine is the start of an operation, with its line.
type startedLine struct {
	number int
	line   journaltext.Line
	intent events.Event
}

// finishStarted adds the operations that are unfinished at the end of the file, in the order of their starts. An owner
// that opened the journal at that point would have finished them.
func (i *importer) finishStarted(ctx context.Context) error {
	for _, at := range slices.Sorted(maps.Keys(i.started)) {
		o := i.started[at]
		lines, err := importsOf(o.number, o.line, o.intent)
		if err == nil {
			i.add(lines...)
			continue
		}
		if err := i.skipOrStop(ctx, badLine(o.number, err)); err != nil {
			return err
		}
	}
	return nil
}
