package journalio

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/transfer/journaltext"
)

// ExportOptions are the options of [Session.Export].
type ExportOptions struct {
	Verbose        bool // print every entry as a message
	SkipUnreadable bool
	Kept           string // the former journal to export; empty: the current journal
}

// Export writes a journal to a new file, or to the session's output if file is "-".
func (s *Session) Export(ctx context.Context, name events.DirectoryName, file string, o ExportOptions) error {
	if _, err := os.Lstat(file); file != "-" && err == nil {
		return fault.New(fault.Exists, "file %s exists: export to another name", file)
	}
	e := &exporter{Session: s, ExportOptions: o}
	if err := e.prepare(ctx, name); err != nil {
		return err
	}
	return e.writeTo(ctx, file)
}

// exporter exports one journal.
type exporter struct {
	*Session
	ExportOptions
	journal stream
	names   *journaltext.Names // as of the next entry to write
	count   exportResult
}

// exportResult is the output of an export.
type exportResult struct {
	Directory string `json:"directory"`
	File      string `json:"file"`
	Entries   uint64 `json:"entries"`
	Bytes     uint64 `json:"bytes"`
	// Unnamed counts the entries that refer to a removed image or snapshot whose name the journal no longer contains.
	Unnamed uint64 `json:"unnamed"`
	// LeftOut counts the messages that cannot be read.
	LeftOut uint64 `json:"messages_left_out"`
}

// prepare opens the journal to export, and works out which names the images and snapshots had at the start of that
// journal. Entries refer to images and snapshots by number, but an import needs their names.
//
// It asks the host for the current names, and then undoes the journal's operations on those names, newest first. For a
// former journal, which a reset has kept, it first undoes the operations of all later journals. The names are requested
// before the journal is opened, so that the journal includes every operation that the names reflect.
func (e *exporter) prepare(ctx context.Context, name events.DirectoryName) error {
	reqCtx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	d, err := e.client.Resolve(reqCtx, name)
	if err != nil {
		return err
	}

	images, err := api.ImageList.Call(reqCtx, e.client.HostUnlessStalled(d), api.Nothing{})
	var snapshots []api.Snapshot
	if err == nil {
		snapshots, err = api.SnapList.Call(reqCtx, e.client.HostUnlessStalled(d), api.ImageRequest{})
	}
	var jobs []api.Job
	if err == nil {
		// Without the jobs fewer entries get names, but none gets a wrong one.
		jobs, _ = api.JobList.Call(reqCtx, e.client.HostOnce(d), api.ImageRequest{})
	}
	if isUnopened(err) {
		e.console.Infof("the names of images can only be taken from the journal: %v", err)
	} else if err != nil {
		return err
	}

	if e.journal, err = e.openStream(ctx, name); err != nil {
		return err
	}
	parts := []*exporter{e} // for the journal to export, and for each later one
	if e.Kept != "" {
		var later []stream
		if e.journal, later, err = e.journal.findKept(ctx, name, e.Kept); err != nil {
			return err
		}
		for _, j := range later {
			parts = append(parts, &exporter{journal: j, SkipUnreadable: true})
		}
	}

	e.names = namesNow(images, snapshots, jobs)
	for _, part := range slices.Backward(parts) {
		intents, err := part.intents(ctx)
		if err != nil {
			return err
		}
		for _, intent := range slices.Backward(intents) {
			e.names.Undo(intent)
		}
	}
	return nil
}

// namesNow builds the table of current names from a host's lists of images, snapshots and jobs.
func namesNow(images []api.Image, snapshots []api.Snapshot, jobs []api.Job) *journaltext.Names {
	names := journaltext.NewNames()
	for _, image := range images {
		names.AddImage(image.ID, image.Image)
		for _, name := range image.Names {
			names.AddImage(image.ID, name)
		}
	}
	for _, snapshot := range snapshots {
		names.AddSnapshot(snapshot.ID, snapshot.Snapshot)
	}
	for _, job := range jobs {
		names.AddJob(job.ID, job.Image, job.Base)
	}
	return names
}

// intents returns the intents of the journal's completed operations, in order.
func (e *exporter) intents(ctx context.Context) ([]events.Event, error) {
	var intents []events.Event
	passed := journaltext.NewNames()
	err := e.entries(ctx, nil, func(b *events.Batch, i int) error {
		event := b.Entries[i].Event
		if _, _, _, changesData := events.Range(event); changesData {
			return nil
		}
		if intent := passed.Advance(b.Position(i), event); intent != nil {
			intents = append(intents, intent)
		}
		return nil
	})
	return intents, err
}

// writeTo writes the export to a file, or to standard output.
func (e *exporter) writeTo(ctx context.Context, file string) error {
	e.count.Directory = e.journal.directory.Name
	e.count.File = file
	if file == "-" {
		if err := e.write(ctx, e.out); err != nil {
			return err
		}
		return e.reportOmissions()
	}
	if err := createAtomically(file, func(w io.Writer) error { return e.write(ctx, w) }); err != nil {
		return err
	}
	summary := fmt.Sprintf("%s exported to %s", quantity.Count(e.count.Entries, "entry", "entries"), file)
	if err := e.console.ShowSummary(e.count, summary); err != nil {
		return err
	}
	return e.reportOmissions()
}

// entries calls f for every entry of the journal, as entry i of batch b. If the option SkipUnreadable is set, it skips
// unreadable messages, and reports their sequence numbers to leaveOut unless that is nil. Without the option, an
// unreadable message is an error.
func (e *exporter) entries(ctx context.Context, leaveOut func(first, last uint64), f func(b *events.Batch, i int) error) error {
	if e.SkipUnreadable {
		return e.journal.readableEntries(ctx, leaveOut, f)
	}
	return e.journal.entries(ctx, f)
}

func (e *exporter) leaveOut(first, last uint64) {
	e.count.LeftOut += last - first + 1
	if first == last {
		e.console.Infof("message %d is left out: it cannot be read", first)
		return
	}
	e.console.Infof("messages %d to %d are left out: they cannot be read", first, last)
}

// reportOmissions prints what an import of the file will lack. It returns an error if messages were skipped.
func (e *exporter) reportOmissions() error {
	if n := e.count.Unnamed; n > 0 {
		e.console.Infof("%s about images or snapshots that are gone, and whose names the journal no longer holds: an import refuses them",
			quantity.Count(n, "entry is", "entries are"))
	}
	if n := e.count.LeftOut; n > 0 {
		return fault.New(fault.Corrupt, "%d of %d messages of the journal of %s cannot be read, and are not in the export",
			n, e.journal.state.Last+1-e.journal.state.First, e.count.Directory)
	}
	return nil
}

// write writes the title of the export, and a line for each entry.
func (e *exporter) write(ctx context.Context, w io.Writer) error {
	out := bufio.NewWriterSize(w, 1<<20)
	d := e.journal.directory
	_, err := fmt.Fprintf(out, journaltext.Title+"%s, directory %s, as of %s\n# length of the document, a space, an entry\n",
		d.Name, d.ID, time.Now().UTC().Format(time.RFC3339))
	if err != nil {
		return fmt.Errorf("write the export: %w", err)
	}

	var line []byte
	err = e.entries(ctx, e.leaveOut, func(b *events.Batch, i int) error {
		var err error
		if line, err = e.appendLine(line[:0], b, i); err != nil {
			return err
		}
		e.count.Entries++
		e.count.Bytes += uint64(len(line))
		if _, err := out.Write(line); err != nil {
			return fmt.Errorf("write the export: %w", err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := out.Flush(); err != nil {
		return fmt.Errorf("write the export: %w", err)
	}
	return nil
}

// appendLine appends entry i of batch b to buf as a line of the export, with the names that its images and snapshots
// had at that time. It then updates e.names with any change of names that the entry makes.
func (e *exporter) appendLine(buf []byte, b *events.Batch, i int) ([]byte, error) {
	entry := b.Entries[i]
	at := b.Position(i)
	l := journaltext.Line{Position: at, Time: b.End.Time, Entry: entry, Named: e.names.Of(entry.Event)}
	if intent := e.names.IntentOf(entry.Event); intent != nil && !l.Complete(intent) {
		e.count.Unnamed++
	}
	e.names.Advance(at, entry.Event)
	if e.Verbose {
		e.console.Infof("%s %s %s", at, journaltext.Kind(entry.Event), l.Image)
	}
	return l.Append(buf)
}

// createAtomically creates a file with the output of write. The file gets its name only when it is complete, and never
// replaces another file.
func createAtomically(path string, write func(io.Writer) error) (err error) {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }() // its temporary name
	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if err != nil {
		return err
	}

	// Unlike a rename, a link fails if the name is taken.
	if err := os.Link(f.Name(), path); errors.Is(err, fs.ErrExist) {
		return fault.New(fault.Exists, "file %s exists: export to another name", path)
	} else if err != nil {
		return fmt.Errorf("give the export its name: %w", err)
	}
	return nil
}
