package salvage

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/store"
)

// Options are the operator's choices.
type Options struct {
	Replay     bool // also at a replica
	AllowOlder bool // it is no problem that later writes exist, if the image is whole without them
}

// plan is what an export reads. It replays the changes up to its Position.
type plan struct {
	Image
	from       *source
	view       store.View
	objectSize uint64
}

func (p *plan) problemf(format string, args ...any) {
	p.Problems = append(p.Problems, fmt.Sprintf(format, args...))
}

// stop records a problem, with why as its reason, that prevents the replay of writes after position at. It makes the
// replay end at that position, unless the replay ends earlier already. time is the time to report for the image's last
// write in that case.
func (p *plan) stop(at events.Position, time events.Instant, why string) {
	p.problemf("%s: writes after %v may be missing or partly there", why, at)
	if at < p.Position {
		p.Position = at
		p.Time = time
	}
}

// plan decides what the export of an image or a snapshot reads, and what may be wrong with the result.
func (s *source) plan(ctx context.Context, name events.ImageName, o Options) (p *plan, err error) {
	img, ok := s.store.Lookup(name.Image)
	switch {
	case !ok:
		return nil, s.errNotFound(name)
	case name.Snapshot != "":
		p, err = s.planSnapshot(img, name)
	case img.Local():
		p, err = s.planLocal(ctx, img, o)
	default:
		o.Replay = o.Replay || s.role() == Primary
		p, err = s.planImage(img, o)
	}
	if err != nil {
		return nil, err
	}
	if why := s.newerElsewhere(); why != "" && name.Snapshot == "" && !o.AllowOlder {
		p.problemf("%s; --allow-older accepts that", why)
	}
	p.Image.Image = name.String()
	p.Problems = append([]string{}, p.Problems...) // JSON shows [] instead of null
	return p, nil
}

func (s *source) errNotFound(name events.ImageName) error {
	if problems := s.unlisted(); len(problems) > 0 {
		return fault.New(fault.Corrupt, "the last checkpoint has no %s; %s", name, strings.Join(problems, "; "))
	}
	return fault.New(fault.NotFound, "there is no %s: 'salvage list' shows what is there", name)
}

// planSnapshot decides what the export of a snapshot reads. No journal entries need to be replayed, because a
// snapshot's files stay unchanged until a checkpoint records its removal. An operation after the checkpoint may have
// removed the snapshot or given its name to another one, which the plan reports as a problem.
func (s *source) planSnapshot(img *store.Image, name events.ImageName) (*plan, error) {
	snapshot, ok := img.Snapshot(name.Snapshot)
	if !ok {
		return nil, s.errNotFound(name)
	}
	info := snapshot.Info()
	p := &plan{
		Size: info.Size, Position: info.Position, Time: info.Created,
		from:       s,
		view:       store.View{Image: img.ID(), Snapshot: info.ID},
		objectSize: img.ObjectSize(),
	}
	for _, o := range s.operations {
		e := effectOf(o.Event)
		if e.all || e.snapshot == info.ID || e.name == name.Image {
			p.problemf("the snapshot is whole, but after %s at %v its name may mean another, or none", e.what, o.position)
			break
		}
	}
	return p, snapshot.CheckContent()
}

// firstOperation returns the first operation after the checkpoint that may have changed one of the images, and whether
// there is such an operation.
func (s *source) firstOperation(images ...events.ImageID) (operation, bool) {
	return lists.Find(s.operations, func(o operation) bool {
		e := effectOf(o.Event)
		return e.all || slices.ContainsFunc(images, func(id events.ImageID) bool { return slices.Contains(e.images, id) })
	})
}

// planImage decides what the export of an image reads, and up to which position the journal's writes are replayed on
// top of the checkpoint. That is the end of the journal, unless something stops the replay earlier: the options, a
// quarantine of the image, an operation on the image, or damage to the journal. The plan lists the problems that may
// make the result wrong or old.
func (s *source) planImage(named *store.Image, o Options) (*plan, error) {
	img := named.Shown() // the image itself or, while an active commit is ready, the clone whose content it shows
	checkpoint := s.store.Applied()
	p := &plan{
		Size: img.Size(), Position: s.end.Position, Time: s.endTime,
		from:       s,
		view:       store.View{Image: img.ID()},
		objectSize: img.ObjectSize(),
	}
	if _, restores := s.store.Jobs().Find(store.Job.Restores); restores {
		p.problemf("a restore of the directory was unfinished, so the image may be between two moments")
	}
	if q := img.Quarantine(); q != nil {
		p.stop(q.From-1, q.Since, "the image was quarantined ("+q.Cause+")")
	}

	first, stops := s.firstOperation(named.ID(), img.ID())
	// A store that is not recovering was closed at a checkpoint, so its files hold exactly that state. If the operator
	// accepts an older state and wants no replay, later entries are no problem.
	if !o.Replay && o.AllowOlder && !s.store.Recovering() {
		if checkpoint.Position < p.Position {
			p.Position = checkpoint.Position
			p.Time = s.checkpointTime
		}
		return p, named.CheckContent()
	}
	if !o.Replay && s.written[img.ID()] {
		p.stop(checkpoint.Position, s.checkpointTime, "the journal has later writes, which only --replay takes at a replica")
	}
	if stops {
		p.stop(first.position-1, first.lastWrite, "the replay stops at an operation, "+effectOf(first.Event).what)
	}
	if s.broken != "" {
		p.stop(s.end.Position, s.endTime, s.broken)
	}
	return p, named.CheckContent()
}

// planLocal decides what the export of a local image reads. The content of a local image is in a second store with its
// own journal, which planLocal opens when it is first needed. Only a copy at the primary site has that content.
func (s *source) planLocal(ctx context.Context, img *store.Image, o Options) (_ *plan, err error) {
	if role := s.role(); role == Replica || role == Side {
		return nil, fault.New(fault.NotFound, "image %s is local: only its primary has the content", img.Name())
	}
	if s.local == nil {
		if s.local, err = s.folder.open(store.LocalDir(s.name)); err == nil {
			err = s.local.survey(ctx)
		}
		if err != nil {
			return nil, fmt.Errorf("image %s is local, and this node cannot give its content: %w", img.Name(), err)
		}
	}
	content, ok := s.local.store.Lookup(store.ContentName(img.ID()))
	if !ok {
		return nil, fault.New(fault.Corrupt, "image %s is local, and no checkpoint here has its content", img.Name())
	}

	// Only the primary site has this content, and a primary's journal is always replayed.
	o.Replay = true
	p, err := s.local.planImage(content, o)
	_, changed := s.firstOperation(img.ID())
	if changed || s.broken != "" || content.Size() != img.Size() {
		p.problemf("an operation after %v may have changed this local image", s.store.Applied().Position)
	}
	return p, err
}
