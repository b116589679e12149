package journalio

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/transfer/journaltext"
)

const (
	// importBytesMax is the JSON size at which an import request is sent. With one more full-size entry it still fits into
	// a bus message.
	importBytesMax = 512 << 10
	// runBytesMax bounds the buffered parts of one incomplete run. It is above the size of any client request.
	runBytesMax = 128 << 20
)

// ImportOptions are the options of [Session.Import].
type ImportOptions struct {
	Verbose bool // print every line as a message
	SkipBad bool // continue after a bad line
}

// Import reads a journal export from in, executes its entries in the named directory, and prints the result.
func (s *Session) Import(ctx context.Context, name events.DirectoryName, in io.Reader, o ImportOptions) error {
	send := func(ctx context.Context, entries []api.ImportEntry) (api.JournalImportReply, error) {
		ctx, cancel := context.WithTimeout(ctx, s.timeout)
		defer cancel()
		return api.JournalImport.Call(ctx, s.client.HostOf(name), api.JournalImportRequest{Entries: entries})
	}
	i := &importer{
		send: send, skipBad: o.SkipBad, verbose: o.Verbose, infof: s.console.Infof,
		started: map[events.Position]startedLine{},
	}
	err := i.importAll(ctx, in)
	if err == nil || i.count.Skipped > 0 {
		err = errors.Join(s.console.ShowSummary(i.count, i.count.summary()), err)
	}
	return err
}

// importResult is the output of an import.
type importResult struct {
	Executed uint64 `json:"executed"`
	Ignored  uint64 `json:"ignored"`  // entries whose effect was already present
	LeftOut  uint64 `json:"left_out"` // entries that change nothing: failed, incomplete, or bookkeeping
	Skipped  uint64 `json:"skipped"`  // bad lines
}

func (n importResult) summary() string {
	return fmt.Sprintf("%s executed, %d had no effect, %s skipped",
		quantity.Count(n.Executed, "entry", "entries"), n.Ignored, quantity.Count(n.Skipped, "line", "lines"))
}

// importer turns the lines of an export into requests.
type importer struct {
	send    func(context.Context, []api.ImportEntry) (api.JournalImportReply, error)
	skipBad bool // continue after a bad line
	verbose bool
	infof   func(format string, args ...any)
	count   importResult

	started map[events.Position]startedLine // operations that have not finished yet
	run     openRun
	batch   []importLine
	bytes   int // of batch, as JSON
}

// importLine is an event to execute, with its line number.
type importLine struct {
	number int
	entry  api.ImportEntry
}

// bytes returns an upper bound of the line's size in a request.
func (l importLine) bytes() int {
	const overhead = 128 // keys and punctuation
	n := overhead + base64.StdEncoding.EncodedLen(len(l.entry.Entry)) + len(l.entry.Image) + len(l.entry.Snapshot)
	for _, name := range l.entry.Images {
		n += len(name) + 8
	}
	return n
}

// openRun collects the parts of one run until the last one arrives.
type openRun struct {
	last  events.Part
	lines []importLine
	bytes int
}

func badLine(number int, err error) error {
	return fault.New(fault.Corrupt, "line %d: %w", number, err)
}

// importAll reads and imports all lines of an export. It returns an error if any line was skipped.
func (i *importer) importAll(ctx context.Context, in io.Reader) error {
	lines := journaltext.NewReader(in)
	for {
		line, err := lines.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil {
			if i.verbose {
				i.infof("line %d: %s %s %s", lines.Line(), line.Position, journaltext.Kind(line.Entry.Event), line.Image)
			}
			err = i.addLine(lines.Line(), line)
		}
		switch {
		case err == nil && i.bytes >= importBytesMax:
			err = i.flush(ctx)
		case errors.Is(err, journaltext.ErrLine), errors.Is(err, errLine):
			i.dropOpenRun()
			err = i.skipOrStop(ctx, badLine(lines.Line(), err))
		case err != nil:
			return fmt.Errorf("read the export: %w", err)
		}
		if err != nil {
			return err
		}
	}

	if lines.Empty() {
		return fault.New(fault.Corrupt, "there is no entry in it, and not the title that the export of an empty journal has: nothing is imported")
	}
	i.dropOpenRun()
	if err := i.finishStarted(ctx); err != nil {
		return err
	}
	if err := i.flush(ctx); err != nil {
		return err
	}
	if i.count.Skipped > 0 {
		return fault.New(fault.Corrupt, "%s skipped", quantity.Count(i.count.Skipped, "line was", "lines were"))
	}
	return nil
}

// skipOrStop handles a bad line of the export, whose error is err. If the user has asked to skip bad lines
// (--no-error), it counts the line and returns nil. Otherwise it sends the queued earlier lines to the host, and
// returns err.
func (i *importer) skipOrStop(ctx context.Context, err error) error {
	if !i.skipBad {
		if earlier := i.flush(ctx); earlier != nil {
			return earlier
		}
		return err
	}
	i.count.Skipped++
	i.infof("skipped: %v", err)
	return nil
}

var errLine = errors.New("the line cannot be imported")

// addLine queues the entry of an export's line for execution. number is the line's number. An operation has two lines,
// and is queued only when the second line shows that it has succeeded. Flushes are not imported.
func (i *importer) addLine(number int, l journaltext.Line) error {
	event := l.Entry.Event // what to execute; nil for nothing
	switch e := event.(type) {
	case events.OperationStarted:
		i.started[l.Position] = startedLine{number: number, line: l, intent: events.EffectOf(e.Intent)}
		event = nil
	case events.OperationFinished:
		event = i.started[e.Started].intent
		delete(i.started, e.Started)
		if e.Failure != "" {
			event = nil
		}
		if event == nil {
			i.count.LeftOut++
		}
	case events.Flushed:
		event = nil
	}
	if event == nil {
		i.dropOpenRun()
		return nil
	}
	return i.addEvent(number, l, event)
}

// addEvent queues event for execution. event is the change of data in the export's line l, or the intent of the
// operation that l finishes. An event that has no effect on images or snapshots is only counted as left out.
func (i *importer) addEvent(number int, l journaltext.Line, event events.Event) error {
	lines, err := importsOf(number, l, event)
	if err != nil {
		return err
	}
	if len(lines) == 0 {
		i.dropOpenRun()
		i.count.LeftOut++
	}
	for _, one := range lines {
		if err := i.enqueue(l.Entry.Part, one); err != nil {
			return err
		}
	}
	return nil
}

// importOfLine encodes an event for an import request, together with the names of its image and snapshot, which it
// takes from the export's line l. It fails if the line lacks a name that the event needs.
func importOfLine(number int, l journaltext.Line, event events.Event) (importLine, error) {
	if !l.Complete(event) {
		return importLine{}, fmt.Errorf("%w: it does not name its image or snapshot", errLine)
	}
	entry := api.ImportEntry{Image: l.Image, Snapshot: l.Snapshot, Images: l.Images, Entry: events.EncodeEntry(events.Entry{Event: event})}
	return importLine{number: number, entry: entry}, nil
}

// enqueue adds a line to the batch that is sent to the host next. p says which part of a run the line's entry is, if
// any. The parts of a run are held back until the run is complete, and the parts of an incomplete run are dropped.
func (i *importer) enqueue(p events.Part, l importLine) error {
	switch {
	case p.Count == 0: // the entry is no part of a run
		i.dropOpenRun()
		i.add(l)
		return nil
	case p.Index == 0: // a new run begins
		i.dropOpenRun()
	case !p.Continues(i.run.last): // the earlier parts of its run are missing
		i.dropOpenRun()
		i.count.LeftOut++
		return nil
	}

	i.run.last = p
	i.run.lines = append(i.run.lines, l)
	i.run.bytes += l.bytes()
	if i.run.bytes > runBytesMax {
		return fmt.Errorf("%w: the parts of one change take more than %d MiB", errLine, runBytesMax>>20)
	}
	if p.Last() {
		i.add(i.run.lines...)
		i.run = openRun{}
	}
	return nil
}

// dropOpenRun drops the buffered parts of an incomplete run, which never took effect, and counts them as left out.
func (i *importer) dropOpenRun() {
	i.count.LeftOut += uint64(len(i.run.lines))
	i.run = openRun{}
}

func (i *importer) add(lines ...importLine) {
	for _, l := range lines {
		i.batch = append(i.batch, l)
		i.bytes += l.bytes()
	}
}

// flush sends the queued lines to the directory's host, in requests of bounded size. If the host refuses a line, flush
// fails, unless the user has asked to skip bad lines (skipBad). In that case, it continues with the next line.
func (i *importer) flush(ctx context.Context) error {
	for len(i.batch) > 0 {
		var entries []api.ImportEntry
		requestBytes := 0
		for _, l := range i.batch {
			if requestBytes >= importBytesMax {
				break
			}
			entries = append(entries, l.entry)
			requestBytes += l.bytes()
		}
		reply, err := i.send(ctx, entries)
		if err != nil {
			return fmt.Errorf("lines %d to %d: %w", i.batch[0].number, i.batch[len(entries)-1].number, err)
		}

		i.count.Executed += reply.Executed
		i.count.Ignored += reply.Ignored
		done := reply.Executed + reply.Ignored
		all := i.batch
		sent := i.batch[:len(entries)]
		i.batch = all[len(entries):]
		if reply.Refused == nil && done == uint64(len(sent)) {
			continue
		}
		if reply.Refused == nil || done >= uint64(len(sent)) {
			return fault.New(fault.Corrupt, "lines %d to %d: the answer contradicts itself", sent[0].number, sent[len(sent)-1].number)
		}

		// The host has refused the line after those that it has done, and has executed none of the rest.
		refused := badLine(sent[done].number, prose.Errorf("%s", reply.Refused.Message))
		if !i.skipBad {
			return refused
		}
		i.count.Skipped++
		i.infof("skipped: %v", refused)
		i.batch = all[done+1:]
	}
	i.batch = nil
	i.bytes = 0
	return nil
}

// startedLine is the start of an operation, with its line.
type startedLine struct {
	number int
	line   journaltext.Line
	intent events.Event
}

// finishStarted queues the operations that the export starts but does not finish, in the order of their starts. They
// are executed because an owner that opened the journal in that state would finish them too.
func (i *importer) finishStarted(ctx context.Context) error {
	for _, at := range slices.Sorted(maps.Keys(i.started)) {
		started := i.started[at]
		// The filling of an image from a parcel is the exception: an owner records an unfinished one as failed.
		if _, fills := started.intent.(events.ImageFilled); fills {
			continue
		}
		lines, err := importsOf(started.number, started.line, started.intent)
		if err == nil {
			i.add(lines...)
			continue
		}
		if err := i.skipOrStop(ctx, badLine(started.number, err)); err != nil {
			return err
		}
	}
	return nil
}

// importsOf translates an event of the export's line l into the events that an import executes, which may be none.
// Jobs, restore points and schedules belong to their original directory, so only their effects on images and snapshots
// are imported. It fails for an event that depends on data which the export does not contain, such as the restore of an
// image, and for a line that lacks a name which the event needs.
func importsOf(number int, l journaltext.Line, event events.Event) ([]importLine, error) {
	switch e := event.(type) {
	case events.JobCreated, events.JobChanged, events.JobConcluded,
		events.HistoryConfigured, events.RestorePointSet, events.RestorePointsDropped, events.ScheduleSet, events.ScheduleRemoved:
		return nil, nil
	case events.SnapshotsFrozen: // the imported snapshots may have other content, so they must not be marked as frozen
		return nil, nil
	case events.JobBecameReady:
		return nil, notImportable("an active commit became ready")
	case events.ImageFilled:
		return nil, notImportable("an image was filled past the journal")
	case events.ImageRestored:
		return nil, notImportable("an image was restored")
	case events.JobDecided:
		return importsOfDecision(number, l, e)
	}
	one, err := importOfLine(number, l, event)
	return []importLine{one}, err
}

// importsOfDecision translates the decision that ends a background job into ordinary operations with the same effect. A
// completed flatten job becomes a flatten of its image, and any other decision becomes the removal of the snapshots
// that it lists. It fails for the end of an active commit, the merge of a clone into its parent, which cannot be
// imported.
func importsOfDecision(number int, l journaltext.Line, e events.JobDecided) ([]importLine, error) {
	const byName = 1 // a placeholder ID: images and snapshots are matched by name
	switch {
	case e.Ending == events.JobPivoted, e.Ending == events.JobStopped, e.Ending == events.JobAbandoned:
		return nil, notImportable(fmt.Sprintf("an active commit was %s", e.Ending))
	case len(e.Remove) != len(l.Snapshots):
		return nil, fmt.Errorf("%w: it does not name its snapshots", errLine)
	case e.Ending == events.JobCompleted && len(e.Remove) == 0 && l.Image != "":
		// The job was a flatten, because a commit removes snapshots, and a restore has no image.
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
