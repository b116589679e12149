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
	"tidemark/services/journal/internal/notify"
)

// localImages keeps the content of a directory's local images during one life. The directory's own history says
// which there are; the local journal is aligned with it at the opening and after every operation, so that no
// crash between the two needs a rule of its own. It is opened, aligned and dropped only by who has the turn of
// the directory's operations.
type localImages struct {
	*host.Copy // of the main journal
	res        *dirResources
	main       mainJournal   // set before the directory serves requests
	trouble    chan struct{} // signalled when something is left for tend

	mu      sync.Mutex              // over what follows; never held during I/O
	journal *localJournal           // nil while none is open
	failure error                   // why it is not aligned
	moving  map[events.ImageID]bool // whose content is copied from one journal to the other
}

// mainJournal is what [localImages] needs from the directory's mirrored journal, once that has a writer.
type mainJournal struct {
	writer     *writer
	operations *operations
	objections *objections
	session    func(image *store.Image, name string, onRelease func()) *session
}

func newLocalImages(c *host.Copy, res *dirResources) *localImages {
	return &localImages{Copy: c, res: res, trouble: make(chan struct{}, 1), moving: map[events.ImageID]bool{}}
}

// current returns the local journal, nil if none is open, and why local images are not served.
func (s *localImages) current() (*localJournal, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil && s.journal != nil && s.journal.over() {
		return s.journal, cmp.Or[error](s.journal.err, errClosed)
	}
	return s.journal, s.failure
}

func (s *localImages) setJournal(j *localJournal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.journal = j
}

// content returns the image that holds the content of a local one.
func (s *localImages) content(id events.ImageID) (*store.Image, bool) {
	if j, _ := s.current(); j != nil {
		return j.Replica.Lookup(contentName(id))
	}
	return nil, false
}

// session returns a handle on the content of a local image.
func (s *localImages) session(id events.ImageID, name string, onRelease func()) (*session, error) {
	j, err := s.current()
	if err != nil {
		return nil, s.unserved(err)
	}
	if j != nil {
		if content, ok := j.Replica.Lookup(contentName(id)); ok {
			return newSession(sessionConfig{Name: name, Image: content, Copy: j.Copy, Writer: j.writer, OnRelease: onRelease}), nil
		}
	}
	return nil, fault.New(fault.NotReady, "the content of image %s is not open", name)
}

// begin opens the local journal, if there are local images. One that cannot be opened keeps no other image from
// being served.
func (s *localImages) begin(ctx context.Context) {
	there, err := s.Dir.Local().Exists()
	if there || err != nil || s.Replica.HasLocal() {
		_ = s.align(ctx) // tend tells of it
		notify.Send(s.trouble)
	}
}

// follow aligns the local journal after an operation.
func (s *localImages) follow(ctx context.Context) {
	if j, err := s.current(); (j != nil || err != nil) && s.align(ctx) != nil {
		notify.Send(s.trouble)
	}
}

// tend opens the local journal again when it has failed, and clears up after a move that was cut short, until ctx
// ends. It returns an error only if another node has the directory.
func (s *localImages) tend(ctx context.Context) error {
	for failures := 0; ; wait.Sleep(ctx, wait.Delay(reopenFirst, reopenLast, failures)) {
		select {
		case <-s.trouble:
		case <-ctx.Done():
			return nil
		}
		err := s.main.operations.alone(ctx, s.emptyMirrored) // and follow comes behind that
		if _, failure := s.current(); failure != nil {
			err = s.unserved(failure)
		}
		switch {
		case err == nil, ctx.Err() != nil:
			failures = 0
		case takenOver(err):
			return err
		default:
			failures++
			delay := wait.Delay(reopenFirst, reopenLast, failures)
			s.Dir.Log.Error("local images are not in order; it will be tried again", "error", err, "wait", delay)
			notify.Send(s.trouble)
		}
	}
}

// align makes the local journal what the directory's history wants, and notes why if it cannot.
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

// wanted returns the images whose content the local journal has to hold. What it leaves out is deleted, so it
// answers only while it is sure what the directory's journal holds, and counts an operation that may yet come true.
func (s *localImages) wanted(ctx context.Context) ([]store.ImageInfo, error) {
	if err := cmp.Or(s.Tail.Drain(ctx), s.main.writer.failed()); err != nil {
		return nil, err
	}
	unfinished := s.Replica.Unfinished()
	return slices.DeleteFunc(s.Replica.Images(), func(image store.ImageInfo) bool {
		enables := func(o store.Operation) bool { return o.Intent == localChanged(image.ID, true) }
		return !image.Local() && !s.moves(image.ID) && !slices.ContainsFunc(unfinished, enables)
	}), nil
}

// open returns a local journal that takes changes.
func (s *localImages) open(ctx context.Context) (*localJournal, error) {
	j, _ := s.current()
	switch {
	case j == nil:
	case !j.over():
		return j, nil
	case takenOver(j.close()):
		return nil, j.err
	default:
		s.Dir.Log.Error("the local journal has failed; it is opened again", "error", j.err)
	}
	j, err := s.res.openLocal(ctx, func() { notify.Send(s.trouble) })
	if err == nil { // else the one that has failed stays, for close to tell of
		s.setJournal(j)
	}
	return j, err
}

// drop deletes the local journal with all that it holds.
func (s *localImages) drop(ctx context.Context) error {
	if err := s.close(); takenOver(err) { // any other is about what nobody wants any more
		return err
	}
	s.setJournal(nil)
	return s.Dir.Local().Drop(ctx)
}

// close makes safe what was written to local images.
func (s *localImages) close() error {
	if j, _ := s.current(); j != nil {
		return j.close()
	}
	return nil
}
