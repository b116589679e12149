package scrub

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
)

// Config describes the copy of a [Scrubber].
type Config struct {
	Directory string // POOL/DIR
	Node      *Node
	NodeName  string
	Load      *job.Load
	FS        vfs.FS
	Folder    string
	Log       *slog.Logger
	// Interval returns the time between automatic scrubs, or zero for none, and a channel that is closed when that may have
	// changed.
	Interval func() (time.Duration, <-chan struct{})
	// Emit emits a lifecycle event of the directory.
	Emit func(what events.Lifecycle, detail string)
}

// Scrubber scrubs one copy. It outlives the copy's openings, so that a job stays listed between them.
type Scrubber struct {
	cfg     Config
	changed wait.Signal // a job, the end of a pass, or the opening
	told    wait.Signal // the leader has sent its history

	saving sync.Mutex // held while the file is written; taken before mu

	mu     sync.Mutex
	record record // valid once loaded is set
	loaded bool
	open   *Copy // nil while [Scrubber.Run] does not run
	// stopPass ends the running pass. It is nil while there is none.
	stopPass context.CancelFunc
	reading  bool   // that pass has its turn
	size     uint64 // what the copy stored when it was last asked
	repaired uint64 // the total of the open copy's repairs, as far as the pass has counted them
	// At the leader, others are the latest reports of the other copies, which were sent the revision sent.
	others []Report
	sent   events.Instant
}

// New returns a scrubber that touches no file before it is used.
func New(cfg Config) *Scrubber { return &Scrubber{cfg: cfg} }

func now() events.Instant { return events.InstantOf(time.Now()) }

// Run takes part in the directory's scrubs until ctx ends. The copy must be complete, and have replayed its journal. At
// the owner, others lists the site's other copies, and the scrubber leads. Elsewhere it is nil.
func (s *Scrubber) Run(ctx context.Context, c *Copy, others func() []Member) {
	s.attach(c)
	defer s.detach()
	var leading sync.WaitGroup
	defer leading.Wait()
	if others != nil {
		leading.Go(func() { (&leader{Scrubber: s, members: others}).run(ctx) })
	}
	s.work(ctx, c)
}

// attach begins an opening. The pass is taken from the file, because the copy may have been replaced.
func (s *Scrubber) attach(c *Copy) {
	stored, err := readRecord(s.cfg.FS, s.cfg.Folder)
	s.mu.Lock()
	s.load(stored, err)
	s.record.Pass = stored.Pass
	s.open = c
	s.repaired = c.Repairs.Total()
	s.adopt(s.record.History)
	outdated := err != nil || stored.History.Revision != s.record.History.Revision
	s.mu.Unlock()
	if outdated {
		s.save()
	}
	s.measure()
}

// detach ends an opening, after any save that is in progress.
func (s *Scrubber) detach() {
	s.saving.Lock() // the folder may be removed next
	defer s.saving.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = nil
	s.changed.Notify()
	s.told.Notify()
}

// load takes the result of [readRecord] as the record, unless a record is loaded already. The caller holds mu.
func (s *Scrubber) load(stored record, err error) {
	if s.loaded {
		return
	}
	if err != nil {
		stored.History = history{Scrubbed: now(), Attempted: now()}
	}
	if err != nil && !errors.Is(err, errNoRecord) {
		s.cfg.Log.Warn("the record of scrubs cannot be read, and is forgotten", "error", err)
	}
	s.record = stored
	s.loaded = true
}

// history returns the current history, which it reads from the file if the copy has not been open yet.
func (s *Scrubber) history() history {
	s.mu.Lock()
	loaded := s.loaded
	s.mu.Unlock()
	var stored record
	var err error
	if !loaded {
		if stored, err = readRecord(s.cfg.FS, s.cfg.Folder); err != nil {
			return history{} // the schedule begins when the copy is complete
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.load(stored, err)
	return s.record.History
}

// save stores the record, if the copy is open. A failure does not stop the scrub, because a full disk needs scrubs no less.
func (s *Scrubber) save() {
	s.saving.Lock()
	defer s.saving.Unlock()
	s.mu.Lock()
	r := s.record
	open := s.open != nil
	s.mu.Unlock()
	if !open {
		return
	}
	if err := writeRecord(s.cfg.FS, s.cfg.Folder, r); err != nil {
		s.cfg.Log.Warn("the record of scrubs cannot be stored", "error", err)
	}
}

// adopt replaces the history, and stops a pass that it no longer asks for. The caller holds mu.
func (s *Scrubber) adopt(h history) {
	was := s.record.History.newest()
	is := h.newest()
	s.record.History = h
	if s.stopPass != nil && (!is.running() || is.Round != was.Round) {
		s.stopPass()
	}
	if is.open() && is.Round != s.record.Pass.Round { // a new round begins
		s.record.Pass = pass{Round: is.Round}
		s.record.Outdated = false
		if s.open != nil {
			s.repaired = s.open.Repairs.Total()
		}
	}
	s.changed.Notify()
}

// change is how the leader changes the history: it adopts and stores what decide returns, and emits the events.
func (s *Scrubber) change(decide func(history) (history, error)) (history, error) {
	s.mu.Lock()
	before := s.record.History
	after, err := decide(before)
	if err == nil {
		s.adopt(after)
	}
	s.mu.Unlock()
	if err != nil {
		return before, err
	}

	s.save()
	was := before.newest()
	is := after.newest()
	for _, j := range after.Jobs {
		if j.Number == was.Number && was.open() && !j.open() {
			s.cfg.Emit(events.JobEnded, endingText(j))
		}
	}
	if is.Number != was.Number {
		s.cfg.Emit(events.JobBegan, string(events.JobScrub))
	}
	return after, nil
}

// command is change for a request. It returns the newest job once the other copies were told, so that a take-over does
// not undo the change.
func (s *Scrubber) command(ctx context.Context, decide func(history) (history, error)) (api.Job, error) {
	h, err := s.change(decide)
	if err != nil {
		return api.Job{}, err
	}
	for {
		told := s.told.Watch()
		s.mu.Lock()
		othersTold := s.sent >= h.Revision
		done := othersTold || s.open == nil || ctx.Err() != nil
		reports := s.reports()
		s.mu.Unlock()
		if done {
			return describe(s.cfg.Directory, h.newest(), reports), nil
		}
		wait.Receive(ctx, told)
	}
}

// Start answers [api.ScrubStart] at the owner.
func (s *Scrubber) Start(ctx context.Context, r api.ScrubRequest) (api.Job, error) {
	return s.command(ctx, func(h history) (history, error) {
		if s.open == nil {
			return h, fault.New(fault.NotReady, "the copy of %s here is not open yet", s.cfg.Directory)
		}
		return h.request(r, now()), nil
	})
}

// List implements [job.Source]. No scrub is the job of an image.
func (s *Scrubber) List(_ context.Context, image string) (jobs []api.Job, changed <-chan struct{}, _ error) {
	if image == "" {
		jobs, changed = s.Jobs()
	}
	return jobs, changed, nil
}

// Control implements [job.Source] at the owner.
func (s *Scrubber) Control(ctx context.Context, listed api.Job, r api.JobVerbRequest) (api.Job, error) {
	return s.command(ctx, func(h history) (history, error) {
		if j := h.newest(); !j.open() || j.id() != listed.ID {
			return h, fault.New(fault.Busy, "job %s of %s has ended", listed.ID, s.cfg.Directory)
		}
		return h.control(r, now()), nil
	})
}

// Jobs describes the scrubs that are open, or ended within [events.JobsKept]. The channel is closed when one changes.
func (s *Scrubber) Jobs() (jobs []api.Job, changed <-chan struct{}) {
	changed = s.changed.Watch()
	h := s.history()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range h.Jobs {
		if j.open() || now().Sub(j.Ended) <= events.JobsKept {
			jobs = append(jobs, describe(s.cfg.Directory, j, s.reports()))
		}
	}
	return jobs, changed
}

// Describe adds the open job and the state of the schedule to a status, once the copy has been open.
func (s *Scrubber) Describe(status *api.Status) {
	every, _ := s.cfg.Interval()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.loaded {
		return
	}
	h := s.record.History
	at := now()
	status.Scrub.Last = h.Last
	status.Scrub.Overdue = h.overdue(every, at)
	if every > 0 {
		status.Scrub.Next = at + events.Instant(h.dueIn(every, at))
	}
	if j := h.newest(); j.open() {
		status.Scrub.Corrected = 0
		status.Jobs = append(status.Jobs, describe(s.cfg.Directory, j, s.reports()))
	}
}

// Answer answers the leader's order at another copy.
func (s *Scrubber) Answer(_ context.Context, o Order) (Report, error) {
	known := s.history()
	if o.History != nil && o.History.Revision != known.Revision {
		s.mu.Lock()
		s.loaded = true
		s.adopt(*o.History)
		s.mu.Unlock()
		s.save()
	}
	s.measure()
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.report()
	if o.History == nil {
		r.History = &known
	}
	return r, nil
}

// measure updates size. It blocks while the copy's disk hangs, so that the leader counts the copy as absent.
func (s *Scrubber) measure() {
	s.mu.Lock()
	c := s.open
	s.mu.Unlock()
	if c == nil {
		return
	}
	size := c.Blocks.Totals().StoredBytes
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size = size
}

// report returns this copy's progress. The caller holds mu.
func (s *Scrubber) report() Report {
	p := s.record.Pass
	r := Report{Round: p.Round, ScrubbedCopy: p.Found, Done: p.Done, Reading: s.reading, Size: s.size}
	r.Node = s.cfg.NodeName
	// A copy that is closed counts as absent, unless it has finished the current round.
	finished := p.Done && p.Round == s.record.History.newest().Round
	if s.open == nil && !finished {
		r.Done = false
		r.NotScrubbed = "it is being opened, made or rebuilt"
	}
	return r
}

// reports returns the progress of all copies, this one first. The caller holds mu.
func (s *Scrubber) reports() []Report { return slices.Concat([]Report{s.report()}, s.others) }
