package journal

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/export"
	"tidemark/services/journal/internal/notify"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// localImages manages the content of a directory's local images during one opening. The main journal determines which
// local images exist. The local journal is aligned with it at the opening and after every operation, so a crash between
// the two needs no special handling. Once requests are served, the local journal is opened, aligned and dropped only
// under the operation lock.
type localImages struct {
	*host.Copy  // of the main journal
	res         *dirResources
	main        mainJournal   // set before the directory serves requests
	needsRepair chan struct{} // wakes keepOpen

	mu      sync.Mutex              // guards the fields below; never held during I/O
	journal *localJournal           // nil while none is open
	failure error                   // why the last alignment failed
	moving  map[events.ImageID]bool // images whose content is being copied between the journals
}

// mainJournal is what [localImages] needs from the directory's mirrored journal, once that has a writer.
type mainJournal struct {
	writer     *writer.Writer
	operations *ops.Runner
	checks     *ops.Checks
	session    func(image *store.Image, name string, onRelease func()) *export.Session
}

func newLocalImages(c *host.Copy, res *dirResources) *localImages {
	return &localImages{Copy: c, res: res, needsRepair: make(chan struct{}, 1), moving: map[events.ImageID]bool{}}
}

// current returns the local journal, or nil if none is open, and an error if local images cannot be served.
func (s *localImages) current() (*localJournal, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil && s.journal != nil && s.journal.ended() {
		return s.journal, cmp.Or[error](s.journal.err, writer.ErrClosed)
	}
	return s.journal, s.failure
}

func (s *localImages) setJournal(j *localJournal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.journal = j
}

// content returns the image in the local journal that has the content of a local image.
func (s *localImages) content(id events.ImageID) (*store.Image, bool) {
	if j, _ := s.current(); j != nil {
		return j.Replica.Lookup(contentName(id))
	}
	return nil, false
}

// session returns a session on the content of a local image.
func (s *localImages) session(id events.ImageID, name string, onRelease func()) (*export.Session, error) {
	j, err := s.current()
	if err != nil {
		return nil, s.errUnserved(err)
	}
	if j != nil {
		if content, ok := j.Replica.Lookup(contentName(id)); ok {
			return export.NewSession(export.SessionConfig{Name: name, Image: content, Copy: j.Copy, Writer: j.writer, OnRelease: onRelease}), nil
		}
	}
	return nil, fault.New(fault.NotReady, "the content of image %s is not open", name)
}

// begin opens the local journal, if there are local images. A failure does not affect the other images.
func (s *localImages) begin(ctx context.Context) {
	there, err := s.Dir.Local().Exists()
	if there || err != nil || s.Replica.HasLocal() {
		_ = s.align(ctx) // keepOpen reports the error
		notify.Send(s.needsRepair)
	}
}

// afterOperation aligns the local journal after an operation.
func (s *localImages) afterOperation(ctx context.Context) {
	if j, err := s.current(); (j != nil || err != nil) && s.align(ctx) != nil {
		notify.Send(s.needsRepair)
	}
}

// keepOpen reopens the local journal after a failure, and cleans up after an interrupted move, until ctx ends. It
// returns an error only if another node has taken the directory over.
func (s *localImages) keepOpen(ctx context.Context) error {
	for failures := 0; ; wait.Sleep(ctx, wait.Delay(reopenBackoffFirst, reopenBackoffMax, failures)) {
		select {
		case <-s.needsRepair:
		case <-ctx.Done():
			return nil
		}
		err := s.main.operations.WithLock(ctx, s.emptyMirrored) // afterOperation runs after it
		if _, failure := s.current(); failure != nil {
			err = s.errUnserved(failure)
		}
		switch {
		case err == nil, ctx.Err() != nil:
			failures = 0
		case takenOver(err):
			return err
		default:
			failures++
			delay := wait.Delay(reopenBackoffFirst, reopenBackoffMax, failures)
			s.Dir.Log.Error("local images are not in order; it will be tried again", "error", err, "wait", delay)
			notify.Send(s.needsRepair)
		}
	}
}

// align makes the local journal match the main journal's list of local images, and records any failure.
func (s *localImages) align(ctx context.Context) (err error) {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.failure = err
	}()
	wanted, err := s.wanted(ctx)
	if err != nil {
		return err
	}
	if len(wanted) == 0 {
		return s.drop(ctx)
	}
	j, err := s.open(ctx)
	if err != nil {
		return err
	}
	return j.align(wanted)
}

// wanted returns the images whose content belongs in the local journal. All other content is deleted. It therefore
// fails unless the main journal's state is certain, and includes images that an unfinished operation may make local.
func (s *localImages) wanted(ctx context.Context) ([]store.ImageInfo, error) {
	if err := cmp.Or(s.Tail.Drain(ctx), s.main.writer.Err()); err != nil {
		return nil, err
	}
	unfinished := s.Replica.Unfinished()
	return slices.DeleteFunc(s.Replica.Images(), func(image store.ImageInfo) bool {
		enables := func(o store.Operation) bool { return o.Intent == localChanged(image.ID, true) }
		return !image.Local() && !s.isMoving(image.ID) && !slices.ContainsFunc(unfinished, enables)
	}), nil
}

// open returns a local journal that accepts changes.
func (s *localImages) open(ctx context.Context) (*localJournal, error) {
	j, _ := s.current()
	switch {
	case j == nil:
	case !j.ended():
		return j, nil
	case takenOver(j.close()):
		return nil, j.err
	default:
		s.Dir.Log.Error("the local journal has failed; it is opened again", "error", j.err)
	}
	j, err := s.res.openLocal(ctx, func() { notify.Send(s.needsRepair) })
	if err == nil { // otherwise keep the failed one, so that close reports its error
		s.setJournal(j)
	}
	return j, err
}

// drop deletes the local journal and all its content.
func (s *localImages) drop(ctx context.Context) error {
	if err := s.close(); takenOver(err) { // other errors concern only data that is being deleted
		return err
	}
	s.setJournal(nil)
	return s.Dir.Local().Drop(ctx)
}

// close makes the writes to local images safe.
func (s *localImages) close() error {
	if j, _ := s.current(); j != nil {
		return j.close()
	}
	return nil
}
