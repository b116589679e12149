package journalio

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/quantity"
	"tidemark/internal/stream/bus"
	"tidemark/internal/transfer/journaltext"
)

// Inspect checks a journal for damage and prints the result. With verbose it also prints every entry.
func (s *Session) Inspect(ctx context.Context, name events.DirectoryName, verbose bool) error {
	j, err := s.openStream(ctx, name)
	if err != nil {
		return err
	}
	found := &inspection{}
	if verbose {
		found.show = func(e journaltext.Shown) error { return fileio.WriteJSONLine(s.details, e) }
	}
	if err := found.inspectAll(ctx, j); err != nil {
		return err
	}
	return s.showInspection(name, &found.inspectResult)
}

// showInspection prints the result, and returns an error if the journal has errors.
func (s *Session) showInspection(name events.DirectoryName, found *inspectResult) error {
	for _, p := range found.Problems {
		s.console.Infof("message %d: %s", p.Sequence, p.Error)
	}
	if found.Problems == nil {
		found.Problems = []problem{} // JSON shows [] instead of null
	}
	summary := fmt.Sprintf("%d entries inspected, %d errors", found.Entries, found.Errors)
	err := s.console.ShowSummary(found, summary)
	if err == nil && found.Errors > 0 {
		err = fault.New(fault.Corrupt, "journal of %s: %s", name, quantity.Count(found.Errors, "error", "errors"))
	}
	return err
}

// problemsMax bounds the errors that are kept; all of them are counted.
const problemsMax = 1000

// inspectResult is the output of an inspection.
type inspectResult struct {
	Messages uint64          `json:"messages"`
	Tags     uint64          `json:"tags"`
	Entries  uint64          `json:"entries"`
	Void     uint64          `json:"void_entries"` // parts of incomplete runs
	Errors   uint64          `json:"errors"`
	First    events.Position `json:"first"`
	Last     events.Position `json:"last"`
	Problems []problem       `json:"problems"`
}

type problem struct {
	Sequence uint64 `json:"sequence"`
	Error    string `json:"error"`
}

// inspection checks a journal, message by message.
type inspection struct {
	inspectResult
	show func(journaltext.Shown) error // nil: entries are not shown

	// known is set if the next message must continue mark. It is false at the start and after an unreadable message.
	known bool
	mark  events.Mark
	open  events.Part // the latest part of an incomplete run; zero for none
}

// inspectAll inspects a stream. Missing messages count as errors of the journal.
func (n *inspection) inspectAll(ctx context.Context, j stream) error {
	missing := func(first, last uint64, trimmed bool) {
		if !trimmed {
			n.fail(first, "the messages up to %d are missing", last)
		}
		n.known = false
		n.open = events.Part{}
	}
	return j.readAcrossGaps(ctx, missing, func(m bus.Message) error { return n.checkMessage(m.Sequence, m.Data) })
}

func (n *inspection) fail(sequence uint64, format string, args ...any) {
	n.Errors++
	if len(n.Problems) < problemsMax {
		n.Problems = append(n.Problems, problem{Sequence: sequence, Error: fmt.Sprintf(format, args...)})
	}
}

// checkMessage checks that the journal's next message can be decoded and continues the previous message, and adds it to
// the counts. It records damage in the result, and returns an error only if printing an entry fails.
func (n *inspection) checkMessage(sequence uint64, data []byte) error {
	n.Messages++
	m, err := events.DecodeJournal(data)
	if err != nil {
		n.fail(sequence, "%v", err)
		n.known = false
		n.open = events.Part{}
		return nil
	}
	position, chain := m.Continues()
	if n.known && !m.Follows(n.mark) {
		n.fail(sequence, "it follows %s with chain %s, but the message before ends at %s with chain %s",
			position, chain, n.mark.Position, n.mark.Chain)
	}
	switch m := m.(type) {
	case *events.TagClaimed:
		n.Tags++
		n.voidOpenRun()
	case *events.Batch:
		err = n.checkBatch(sequence, m)
	}
	n.known = true
	n.mark = m.Ends()
	n.Last = n.mark.Position
	return err
}

func (n *inspection) checkBatch(sequence uint64, b *events.Batch) error {
	for i, e := range b.Entries {
		n.Entries++
		if n.First == 0 {
			n.First = b.Position(i)
		}
		n.checkPart(sequence, b.Position(i), e.Part, n.known || i > 0)
		if n.show != nil {
			if err := n.show(journaltext.Shown{Position: b.Position(i), Entry: e}); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkPart records an error if the entry at position at is a later part of a run whose earlier parts do not precede
// it. p says which part of a run the entry is, if any. known is false if the previous entry is unknown, as at the
// journal's start or after an unreadable message. Missing parts are no error then.
func (n *inspection) checkPart(sequence uint64, at events.Position, p events.Part, known bool) {
	if !p.Continues(n.open) {
		n.voidOpenRun()
	}
	if p.Index > 0 && n.open == (events.Part{}) && known {
		n.fail(sequence, "entry %s is part %d of %d without those before it", at, p.Index, p.Count)
	}
	n.open = p
	if p.Last() {
		n.open = events.Part{}
	}
}

// voidOpenRun is called when the current run, if there is one, turns out to be cut off. It counts the parts seen so far
// as void, which means that they have no effect.
func (n *inspection) voidOpenRun() {
	if n.open.Count != 0 {
		n.Void += uint64(n.open.Index) + 1
	}
	n.open = events.Part{}
}
