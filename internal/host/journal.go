package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// trimRetriesMax bounds the retries when a journal is trimmed between reading its state and its first message.
const trimRetriesMax = 5

// Journal serves queries about a copy's journal.
type Journal struct {
	// Info has the journal's settings and limits, which are not in the store.
	Info api.Journal
	Log  *bus.Log
	// Condition returns the journal's current state.
	Condition func() JournalCondition
}

// JournalCondition is the changing part of a journal's description.
type JournalCondition struct {
	State     string                     // the directory's state
	Cause     error                      // why it is in that state, or nil
	Head      events.Mark                // how far the journal reaches
	Followers []events.PositionCommitted // the journal's followers
}

// handlers returns the handlers of JournalInfo, JournalStatus and JournalTags.
func (j *Journal) handlers(c Catalog) []rpc.Handler {
	return []rpc.Handler{
		api.JournalInfo.Handle(c.ID, func(context.Context, api.Nothing) (api.Journal, error) {
			info := j.Info
			info.Directory = c.ID
			info.Name = c.Name.String()
			info.History = c.Store.Identity().History
			info.Stream = j.Log.Name()
			return info, nil
		}),
		api.JournalStatus.Handle(c.ID, func(ctx context.Context, _ api.Nothing) (api.JournalState, error) {
			return j.status(ctx)
		}),
		onSettled(c, api.JournalTags, func(api.Nothing) ([]api.Tag, error) { return lists.Map(c.Store.Tags(), api.TagOf), nil }),
	}
}

// status answers [api.JournalStatus] with the journal's head, its size, its oldest position and its followers.
func (j *Journal) status(ctx context.Context) (api.JournalState, error) {
	log, err := j.Log.State(ctx)
	if err != nil {
		return api.JournalState{}, err
	}
	now := j.Condition()
	head := now.Head
	held, _ := j.Log.Size()
	s := api.JournalState{
		State: now.State, Tag: head.Position.Tag(), Entry: head.Position.Entry(), Entries: head.Entries, Bytes: held,
		Followers: []api.JournalFollower{},
	}
	if now.Cause != nil {
		s.Error = prose.Of(now.Cause)
	}
	for _, f := range now.Followers {
		s.Followers = append(s.Followers, api.JournalFollowerOf(f, head))
	}
	s.Minimum, err = j.oldestPosition(ctx, log)
	return s, err
}

// oldestPosition returns the first position in the journal, or zero if it is empty. It retries if the journal has been
// trimmed since state was read.
func (j *Journal) oldestPosition(ctx context.Context, state bus.State) (events.Position, error) {
	for try := 0; ; try++ {
		if state.First > state.Last {
			return 0, nil
		}
		m, err := j.Log.Get(ctx, state.First)
		switch {
		case err == nil:
			return firstPosition(m)
		case !errors.Is(err, bus.ErrNotFound):
			return 0, err
		case try == trimRetriesMax:
			return 0, fault.New(fault.NotReady, "the journal is being trimmed all the time; ask again: %w", err)
		}
		if state, err = j.Log.State(ctx); err != nil {
			return 0, err
		}
	}
}

// firstPosition returns where a message of a journal begins.
func firstPosition(m bus.Message) (events.Position, error) {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return 0, err
	}
	if batch, ok := message.(*events.Batch); ok {
		return batch.Position(0), nil
	}
	return message.Ends().Position, nil
}

// JournalArchiver copies a journal that is about to be reset to the directory's stream of kept journals. After a crash
// the copying restarts under another name. The partial copy can be deleted like any kept journal.
type JournalArchiver struct {
	bus    *bus.Bus
	log    *bus.Log
	stream events.Stream // of the kept journals
	site   string
	id     events.DirectoryID
	last   uint64 // the journal's last sequence when archiving began
	next   uint64 // the first sequence that is not copied yet
	reply  api.JournalResetReply
	err    error // why the journal is not archived
}

// ArchiveJournal copies the current messages of a journal that is about to be reset to the directory's stream of kept
// journals. [JournalArchiver.CatchUp] adds later messages. If discard is set, nothing is archived. Lack of space is not
// returned as an error, but by [JournalArchiver.Refused].
//
// The oldest messages may be retained only as history, for restores. If it is known where they end, they are skipped,
// because the images already contain their writes and they may take most of the disk.
func (s Service) ArchiveJournal(ctx context.Context, name events.DirectoryName, id events.DirectoryID,
	log *bus.Log, discard bool,
) (*JournalArchiver, error) {
	site := s.Node.Site.Name
	a := &JournalArchiver{bus: s.Bus, log: log, site: site, id: id}
	a.stream = events.Stream{Name: events.KeptStream(name, id), Subjects: []string{events.KeptSubject(site, id, "*")}}
	state, err := log.State(ctx)
	a.last = state.Last
	isEmpty := state.Last < state.First
	if err != nil || discard || isEmpty {
		return a, err
	}

	if below := log.KeptBelow(); below > state.First { // the messages before it are only history
		a.next = below
		state.Bytes -= min(state.Bytes, log.Kept())
	}
	if err := s.Space.Fits(state.Bytes); err != nil {
		a.err = fault.New(fault.NoSpace, "there is no room to keep a journal of %d MiB: %w", state.Bytes>>20, err)
		return a, nil
	}
	a.reply.Kept = strings.ReplaceAll(time.Now().UTC().Format("20060102-150405.000"), ".", "-")
	a.reply.Bytes = state.Bytes
	return a, a.CatchUp(ctx)
}

// Refused returns why the journal is not archived, or nil if it is or need not be.
func (a *JournalArchiver) Refused() error { return a.err }

// Reply describes what was archived.
func (a *JournalArchiver) Reply() api.JournalResetReply {
	if a.err != nil {
		a.reply.NotKept = a.err.Error()
	}
	return a.reply
}

// CatchUp copies to the archive the journal's messages that are not archived yet, as far as they can be read. If space
// runs out, it drops the partial archive and returns no error; [JournalArchiver.Refused] then has the reason. After any
// error from CatchUp, the journal must not be dropped.
func (a *JournalArchiver) CatchUp(ctx context.Context) error {
	if a.reply.Kept == "" { // the archive has no name, so nothing is being archived
		return nil
	}
	subject := events.KeptSubject(a.site, a.id, a.reply.Kept)
	var err error
	a.next, err = a.bus.Copy(ctx, a.log.Name(), a.next, a.stream, subject)
	switch {
	case err == nil:
		return nil
	case !errors.Is(err, bus.ErrFull):
		return fmt.Errorf("the old journal is not dropped, because it could not be kept; with --discard it is: %w", err)
	}
	a.err = err
	return a.drop(ctx)
}

// Abandon cleans up after a failed reset of the journal. It drops the archive, unless the reset has already removed the
// archived messages from the journal.
func (a *JournalArchiver) Abandon(ctx context.Context) error {
	state, err := a.log.State(context.WithoutCancel(ctx))
	if err != nil {
		return err
	}
	journalLostMessages := state.First > a.last
	if journalLostMessages || a.reply.Kept == "" {
		return nil
	}
	return a.drop(ctx)
}

func (a *JournalArchiver) drop(ctx context.Context) error {
	subject := events.KeptSubject(a.site, a.id, a.reply.Kept)
	a.reply = api.JournalResetReply{}
	if err := a.bus.Drop(context.WithoutCancel(ctx), a.stream.Name, subject); !errors.Is(err, bus.ErrNotFound) {
		return err
	}
	return nil
}

// discardJournal deletes a kept journal, which is the archive that a reset has made of a directory's old journal.
func (s Service) discardJournal(ctx context.Context, r api.JournalDiscardRequest) (api.Nothing, error) {
	isToken := func(text string) bool { return text != "" && events.Token(text) == text }
	if !isToken(r.Kept) || !isToken(string(r.Directory)) {
		return api.Nothing{}, fault.New(fault.Usage, "%q is no name of a kept journal", r.Kept)
	}
	stream := events.KeptStream(r.DirectoryName, r.Directory)
	subject := events.KeptSubject(s.Node.Site.Name, r.Directory, r.Kept)
	subjects, err := s.Bus.Subjects(ctx, stream) // read no messages, because they may be damaged
	exists := slices.Contains(subjects, subject)
	if exists {
		err = s.Bus.Drop(ctx, stream, subject)
	}
	if (err == nil && !exists) || errors.Is(err, bus.ErrNotFound) {
		return api.Nothing{}, fault.New(fault.NotFound, "no journal %q of %s is kept", r.Kept, r.DirectoryName)
	}
	return api.Nothing{}, err
}

// removeKept deletes all kept journals of a directory.
func (s Service) removeKept(ctx context.Context, name events.DirectoryName, id events.DirectoryID) error {
	if err := s.Bus.RemoveLog(ctx, events.KeptStream(name, id)); err != nil {
		return fmt.Errorf("remove the kept journals of %s: %w", name, err)
	}
	return nil
}

// keptFrom returns how much of a copy's journal must be retained so that the directory can be restored to a past
// moment. from is the position of the oldest automatic restore point, and bytesMax limits the retained bytes. While a
// restore runs, the entries that it replays are retained too, and bytesMax is zero, which means no limit.
func keptFrom(st *store.Store) (from events.Position, bytesMax uint64) {
	keep, points, _ := st.RestorePoints().Points()
	isAutomatic := func(p *store.RestorePoint) bool { return p.Name == "" }
	if i := slices.IndexFunc(points, isAutomatic); i >= 0 {
		from = points[i].Position
	}
	if job, ok := st.Jobs().Find(store.Job.Restores); ok {
		if base := PointBefore(st, job.Intent.Moment); base != nil && base.Position < job.Intent.Moment {
			return min(from, base.Position), 0
		}
	}
	return from, keep.KeepBytes
}

// PointBefore returns the restore point from which to replay to a position, or nil if there is none.
func PointBefore(st *store.Store, position events.Position) *store.RestorePoint {
	return st.RestorePoints().Find(func(p *store.RestorePoint) bool { return p.Position <= position && !p.Partial })
}
