// Package journalio reads journals directly from their streams, so it also works when no host has the directory open.
// It inspects and exports them, imports exports, and decodes single messages. Package journaltext defines the text form.
package journalio

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// stream is the stream of a directory's journal as of the time it was opened. Later messages are not read.
type stream struct {
	directory api.Directory
	name      string
	state     bus.State
	bus       *bus.Bus
	timeout   time.Duration // the longest wait for the next message
}

// openStream finds the journal of a directory, without contacting its host.
func (s *Session) openStream(ctx context.Context, name events.DirectoryName) (stream, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	j, err := s.resolve(ctx, name)
	if err != nil {
		return j, err
	}
	j.timeout = s.timeout
	if j.state, err = j.bus.State(ctx, j.name); errors.Is(err, bus.ErrNotFound) {
		return j, fault.New(fault.NotFound, "directory %s has no journal at this site", j.directory.Name)
	}
	return j, err
}

// read calls f for every message, in order. It returns a [*bus.GapError] if messages are missing, and a timeout error
// if no message arrives for j.timeout.
func (j stream) read(parent context.Context, f func(bus.Message) error) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	silence := time.AfterFunc(j.timeout, cancel)
	defer silence.Stop()
	err := j.bus.ReadTo(ctx, j.name, j.state.First, j.state.Last, func(m bus.Message) error {
		silence.Reset(j.timeout)
		return f(m)
	})
	if parent.Err() == nil && ctx.Err() != nil {
		return fault.New(fault.Timeout, "stream %s: timed out before its last message", j.name)
	}
	return err
}

// readAcrossGaps calls f for every message of the journal, in order. For each gap, it calls missing with the first and
// the last missing sequence number, and continues after the gap. trimmed is true if those messages were trimmed from
// the journal during the read, which is not damage.
func (j stream) readAcrossGaps(ctx context.Context, missing func(first, last uint64, trimmed bool), f func(bus.Message) error) error {
	for {
		err := j.read(ctx, f)
		var gap *bus.GapError
		if !errors.As(err, &gap) || gap.Got <= j.state.First {
			return err
		}
		now, err := j.bus.State(ctx, j.name)
		if err != nil {
			return err
		}
		// The gap comes from a trim if the stream now begins after it.
		missing(gap.Want, gap.Got-1, now.First >= gap.Got)
		j.state.First = gap.Got
	}
}

// readableEntries calls f for every readable entry. It reports unreadable messages to leaveOut, unless that is nil.
func (j stream) readableEntries(ctx context.Context, leaveOut func(first, last uint64), f func(b *events.Batch, i int) error) error {
	onMissing := func(first, last uint64, trimmed bool) {
		if leaveOut != nil && !trimmed {
			leaveOut(first, last)
		}
	}
	return j.readAcrossGaps(ctx, onMissing, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			onMissing(m.Sequence, m.Sequence, false)
			return nil //nolint:nilerr // reported to leaveOut
		}
		return eachEntry(message, f)
	})
}

// eachEntry calls f for each entry of a batch. Other messages have no entries.
func eachEntry(message events.JournalMessage, f func(b *events.Batch, i int) error) error {
	batch, ok := message.(*events.Batch)
	if !ok {
		return nil
	}
	for i := range batch.Entries {
		if err := f(batch, i); err != nil {
			return err
		}
	}
	return nil
}

// entries calls f for every entry, and fails if a message is unreadable.
func (j stream) entries(ctx context.Context, f func(b *events.Batch, i int) error) error {
	err := j.read(ctx, func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return fault.New(fault.Corrupt, "message %d of %s: %w; `%s` looks for more, and `%s` skips it",
				m.Sequence, j.name, err, hints.Command("journal", "inspect", "POOL/DIR"), hints.Command("journal", "export", "--no-error", "POOL/DIR", "FILE"))
		}
		return eachEntry(message, f)
	})

	if gap, ok := errors.AsType[*bus.GapError](err); ok {
		// A gap is damage only if the stream still begins before it. Otherwise a trim may have made it.
		if now, stateErr := j.bus.State(ctx, j.name); stateErr == nil && now.First < gap.Got {
			return fault.New(fault.Corrupt, "messages %d to %d of %s cannot be read; `%s` skips them",
				gap.Want, gap.Got-1, j.name, hints.Command("journal", "export", "--no-error", "POOL/DIR", "FILE"))
		}
		return fault.New(fault.NotReady, "%w: it may just have been cut; try again", err)
	}
	return err
}

// Console shows messages and results to the user.
type Console interface {
	Infof(format string, args ...any)
	// ShowSummary prints a result in full, or its summary of one line.
	ShowSummary(result, summary any) error
}

// Session works on the journals of one site, and prints to a console.
type Session struct {
	console Console
	out     io.Writer
	details io.Writer
	client  *admin.Client
	timeout time.Duration
}

// NewSession returns a session. out takes an export to "-", and details the entries of a verbose inspection.
// timeout bounds each request, and the wait for each message of a stream.
func NewSession(console Console, out, details io.Writer, client *admin.Client, timeout time.Duration) *Session {
	return &Session{console: console, out: out, details: details, client: client, timeout: timeout}
}

// resolve looks a directory up, and returns the stream of its journal. The stream's state and timeout are not filled
// in.
func (s *Session) resolve(ctx context.Context, name events.DirectoryName) (stream, error) {
	d, err := s.client.Resolve(ctx, name)
	if err != nil {
		return stream{}, err
	}
	b, err := s.client.Connect()
	return stream{directory: d, name: events.JournalStream(name, d.ID), bus: b}, err
}

// isUnopened reports whether an error means only that no host has the directory open. The journal is still readable
// then.
func isUnopened(err error) bool {
	code := fault.CodeOf(err)
	return rpc.IsNoResponder(err) || code == fault.NotReady || code == fault.Corrupt
}

// Status returns the positions of a journal and its followers, also if the directory has no host.
func (s *Session) Status(ctx context.Context, name events.DirectoryName) (api.JournalState, error) {
	return queryOrRead(ctx, s, name, api.JournalStatus, stream.status)
}

// Tags returns the claims of a journal, oldest first, also if the directory has no host.
func (s *Session) Tags(ctx context.Context, name events.DirectoryName) ([]api.Tag, error) {
	return queryOrRead(ctx, s, name, api.JournalTags, stream.tags)
}

// queryOrRead sends a request for information about a journal to the directory's host. If no host has the directory
// open, it calls read, which derives the answer from the journal's stream. read gets the error of the request as its
// last argument.
func queryOrRead[Reply any](ctx context.Context, s *Session, name events.DirectoryName, request api.HostRequest[api.Nothing, Reply],
	read func(stream, context.Context, error) (Reply, error),
) (reply Reply, err error) {
	d, err := s.client.Resolve(ctx, name)
	if err != nil {
		return reply, err
	}
	reply, err = request.Call(ctx, s.client.HostUnlessStalled(d), api.Nothing{})
	if !isUnopened(err) {
		return reply, err
	}
	j, openErr := s.openStream(ctx, name)
	if openErr != nil {
		return reply, err
	}
	s.console.Infof("this was read from the log: %v", err)
	return read(j, ctx, err)
}

// status derives the positions of a journal and of its followers directly from the streams, for a directory whose host
// cannot report them. why is the error of the failed request to the host, and is included in the result.
func (j stream) status(ctx context.Context, why error) (s api.JournalState, err error) {
	s = api.JournalState{State: "closed", Error: prose.Of(why), Bytes: j.state.Bytes}
	if d, err := api.DirectoryStatus.Call(ctx, api.ToHost(j.bus.Conn(), j.directory.ID), api.Nothing{}); err == nil {
		s.State = d.State // a host answers, so the directory is not simply closed, but has failed, for example
	}

	var end events.Mark
	if j.state.First <= j.state.Last { // the stream has messages
		log, err := j.bus.ExistingLog(ctx, j.name)
		if err != nil {
			return s, err
		}
		switch first := messageFrom(ctx, log, j.state.First, 1).(type) {
		case *events.Batch:
			s.Minimum = first.Position(0)
		case *events.TagClaimed:
			s.Minimum = first.Mark.Position
		}
		if last := messageFrom(ctx, log, j.state.Last, -1); last != nil {
			end = last.Ends()
		}
	}
	s.Tag = end.Position.Tag()
	s.Entry = end.Position.Entry()
	s.Entries = end.Entries
	s.Followers, err = j.followers(ctx, end)
	return s, err
}

// damageMax bounds the unreadable messages that are skipped at one end of a journal.
const damageMax = 100

// messageFrom returns the first readable journal message that it finds when it starts at sequence and moves by step,
// which is 1 or -1. It returns nil if damageMax messages in a row are unreadable.
func messageFrom(ctx context.Context, log *bus.Log, sequence uint64, step int) events.JournalMessage {
	for range damageMax {
		m, err := log.Get(ctx, sequence)
		if err == nil {
			if message, err := events.DecodeJournal(m.Data); err == nil {
				return message
			}
		}
		sequence += uint64(step)
	}
	return nil
}

// followers returns the journal's followers with their commit positions, as the control stream POSITIONS records them.
// head is the end of the journal, from which their lag is computed.
func (j stream) followers(ctx context.Context, head events.Mark) ([]api.JournalFollower, error) {
	all := []api.JournalFollower{}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	collect := func(_ uint64, fact events.Fact) error {
		if f, ok := fact.(*events.PositionCommitted); ok && f.State != events.ClientRemoved {
			all = append(all, api.JournalFollowerOf(*f, head))
		}
		return nil
	}
	// The watch calls stop once it has caught up, and its end is then no failure.
	err := j.bus.Watch(reading, events.StreamPositions, events.ClientsSubject(j.directory.ID), stop, collect)
	caughtUp := reading.Err() != nil && ctx.Err() == nil
	if err != nil && !caughtUp {
		return nil, err
	}
	return all, nil
}

// tags returns the claims that the stream still holds, oldest first.
func (j stream) tags(ctx context.Context, _ error) ([]api.Tag, error) {
	log, err := j.bus.ExistingLog(ctx, j.name)
	if err != nil {
		return nil, err
	}
	var tags []api.Tag
	for next := max(j.state.First, 1); ; next++ {
		m, err := log.Next(ctx, next, events.ClaimsSubject(j.directory.ID))
		if errors.Is(err, bus.ErrNotFound) {
			return tags, nil
		}
		if err != nil {
			return nil, err
		}
		next = m.Sequence
		if message, err := events.DecodeJournal(m.Data); err == nil {
			if claim, ok := message.(*events.TagClaimed); ok {
				tags = append(tags, api.TagOf(*claim))
			}
		}
	}
}

// KeptJournal describes a former journal that a reset has kept.
type KeptJournal struct {
	Name string `json:"name"`
	// First and Last are the end positions of its first and last messages.
	First    events.Position `json:"first"`
	Last     events.Position `json:"last"`
	Messages uint64          `json:"messages"`
}

// ListKept returns the former journals of a directory, oldest first, and their total size.
func (s *Session) ListKept(ctx context.Context, name events.DirectoryName) (all []KeptJournal, bytes uint64, err error) {
	j, err := s.resolve(ctx, name)
	if err != nil {
		return nil, 0, err
	}
	formers, bytes, err := j.keptJournals(ctx, name)
	all = make([]KeptJournal, len(formers))
	for i := 0; i < len(formers) && err == nil; i++ {
		all[i], err = formers[i].describe(ctx)
	}
	return all, bytes, err
}

// keptJournals returns the former journals of a directory, oldest first, and their total size. A former journal is one
// that was kept when the directory's journal was reset. All of them are stored in the directory's KEPT stream, each in
// a contiguous range of messages.
func (j stream) keptJournals(ctx context.Context, name events.DirectoryName) (all []formerJournal, bytes uint64, err error) {
	j.name = events.KeptStream(name, j.directory.ID)
	log, err := j.bus.ExistingLog(ctx, j.name)
	if errors.Is(err, bus.ErrNotFound) {
		return nil, 0, nil
	}
	if err == nil {
		j.state, err = log.State(ctx)
	}
	if err != nil {
		return nil, 0, err
	}

	// Each former journal has a subject, whose last word is its name. They are read from the newest to the oldest.
	subjects, err := j.bus.Subjects(ctx, j.name)
	end := j.state.Last
	for _, subject := range slices.Backward(subjects) {
		f := formerJournal{name: subject[strings.LastIndexByte(subject, '.')+1:], stream: j}
		last, err := j.bus.Last(ctx, j.name, subject)
		if errors.Is(err, bus.ErrNotFound) { // it is damaged, and ends somewhere before the next journal
			last.Sequence = end
			err = nil
		}
		if err != nil {
			return nil, 0, err
		}
		first, err := log.Next(ctx, 1, subject)
		if errors.Is(err, bus.ErrNotFound) { // none of it is readable
			first.Sequence = last.Sequence + 1
			err = nil
		}
		if err != nil {
			return nil, 0, err
		}
		f.state.First = first.Sequence
		f.state.Last = last.Sequence
		end = first.Sequence - 1
		all = append(all, f)
	}
	slices.Reverse(all)
	return all, j.state.Bytes, err
}

type formerJournal struct {
	name string
	stream
}

// findKept returns one of the former journals, which were preserved when the directory's journal was reset. The
// parameter kept is that journal's name. findKept also returns all later journals, oldest first, ending with the
// current journal j.
func (j stream) findKept(ctx context.Context, name events.DirectoryName, kept string) (former stream, later []stream, err error) {
	all, _, err := j.keptJournals(ctx, name)
	if err != nil {
		return j, nil, err
	}
	i := slices.IndexFunc(all, func(f formerJournal) bool { return f.name == kept })
	if i < 0 {
		return j, nil, fault.New(fault.NotFound, "no journal %q of %s is kept: `%s` lists them",
			kept, name, hints.Command("journal", "kept", name.String()))
	}
	for _, f := range all[i+1:] {
		later = append(later, f.stream)
	}
	return all[i].stream, append(later, j), nil
}

// describe returns the former journal's name, its number of messages, and the positions of its first and last readable
// messages.
func (f formerJournal) describe(ctx context.Context) (KeptJournal, error) {
	k := KeptJournal{Name: f.name, Messages: f.state.Last + 1 - f.state.First}
	log, err := f.bus.ExistingLog(ctx, f.stream.name)
	if err != nil || k.Messages == 0 {
		return k, err
	}
	if m := messageFrom(ctx, log, f.state.First, 1); m != nil {
		k.First = m.Ends().Position
	}
	if m := messageFrom(ctx, log, f.state.Last, -1); m != nil {
		k.Last = m.Ends().Position
	}
	return k, nil
}
