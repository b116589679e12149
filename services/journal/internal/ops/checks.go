package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// Checks has the preconditions of operations that only the owner can check. [store.Store.Check] checks the rest.
type Checks struct {
	store    *store.Store
	copy     *host.Copy
	local    LocalImages
	sessions *Sessions
	jobs     host.Jobs
}

// LocalImages is what operations need from the images whose content is in the site's local journal.
type LocalImages interface {
	// Allow refuses an intent that needs a local image's content, or that changes an image while it is being moved.
	Allow(intent events.Event) error
	// CheckMirrored refuses an image that is local or is being moved.
	CheckMirrored(image *store.Image) error
	// ErrLocal returns the error for an operation that cannot be done on a local image.
	ErrLocal(image *store.Image) error
	// SetLocal enables or disables the feature local of an image, and moves its content.
	SetLocal(ctx context.Context, r api.ImageFeatureRequest, progress func(rpc.Progress)) error
}

// NewChecks returns the checks for the copy c.
func NewChecks(c *host.Copy, local LocalImages, sessions *Sessions) *Checks {
	return &Checks{store: c.Store, copy: c, local: local, sessions: sessions, jobs: host.Jobs{Catalog: c.Catalog()}}
}

// Allow returns the error of the first check that an intent fails, or nil.
func (c *Checks) Allow(intent events.Event) error {
	return cmp.Or(c.checkNoJobConflict(intent), c.Intact(intent), c.local.Allow(intent), c.NotInUse(intent), c.checkSharable(intent))
}

// checkNoJobConflict refuses an operation that conflicts with a job. A restore conflicts with every operation. A commit
// conflicts with operations on its images, other than changes of metadata, because they would invalidate what the job
// has planned. That ends once the commit's outcome is decided, because it then only merges layers. A flatten plans
// nothing ahead, and conflicts with nothing.
func (c *Checks) checkNoJobConflict(intent events.Event) error {
	what := "this operation" // for the message; empty for metadata, which only a restore conflicts with
	switch intent.(type) {
	case events.MetadataSet, events.MetadataRemoved:
		what = ""
	case events.ImageResized:
		what = "resize"
	case events.SnapshotsCreated:
		what = "snapshot"
	case events.ImageRemoved:
		what = "remove"
	}
	job, ok := c.store.Jobs().Find(func(j store.Job) bool {
		if j.Restores() {
			return true
		}
		hasPlan := j.Open() && j.Ending == "" && j.Intent.Type != events.JobFlatten
		return hasPlan && what != "" && slices.ContainsFunc(store.ImagesOf(intent), j.Involves)
	})
	if ok {
		return c.jobs.Describe(job).Refuse(cmp.Or(what, "metadata"))
	}
	return nil
}

// Intact refuses an operation that needs content which this copy lacks, because the image is quarantined or a clone's
// snapshot has no content here. Other copies may have that content, so the operation would have a different result
// there.
func (c *Checks) Intact(intent events.Event) error {
	var images []events.ImageID
	switch e := intent.(type) {
	case events.ImageResized:
		images = []events.ImageID{e.Image}
	case events.ImageFlattened:
		images = []events.ImageID{e.Image}
	case events.SnapshotRolledBack:
		images = []events.ImageID{e.Image}
	case events.SnapshotsCreated:
		images = e.Images
	case events.ImageCloned:
		return c.checkClonable(e)
	}
	for _, id := range images {
		if image, ok := c.store.Image(id); ok && image.Quarantine() != nil {
			return fault.New(fault.ReadOnly, "image %q: %w: %s", image.Name(), store.ErrQuarantined, image.Quarantine().Cause)
		}
	}
	return nil
}

// checkClonable refuses a clone of a snapshot that has no content here.
func (c *Checks) checkClonable(e events.ImageCloned) error {
	parent, ok := c.store.Image(e.Parent)
	if !ok {
		return nil // the store's own check reports it
	}
	for _, info := range parent.Snapshots() {
		if snapshot, ok := parent.Snapshot(info.Name); ok && info.ID == e.Snapshot {
			return snapshot.CheckContent()
		}
	}
	return nil
}

// NotInUse refuses an operation that would take data away from a client: the removal of an open image or snapshot, the
// rollback or filling of an image that is open for writing, or the shrinking of one that a gateway has open.
func (c *Checks) NotInUse(intent events.Event) error {
	uses := func(k SessionKey) bool {
		switch e := intent.(type) {
		case events.ImageRemoved:
			return k.Image == e.Image && k.Snapshot == 0
		case events.SnapshotRemoved:
			return k.Snapshot == e.Snapshot // a pivot may have moved it to another image
		case events.ImageFilled:
			return k.Writes(e.Image)
		case events.SnapshotRolledBack:
			return k.Writes(e.Image)
		}
		return false
	}
	// Only holds prevent a shrinking. The node's own NBD sessions do not: they get an error beyond the new end.
	if e, ok := intent.(events.ImageResized); ok {
		image, exists := c.store.Image(e.Image)
		return c.NotHeld(func(k SessionKey) bool {
			shrinks := exists && e.Size < image.Size()
			return shrinks && k.Image == e.Image && k.Snapshot == 0
		})
	}
	if err := c.NotHeld(uses); err != nil {
		return err
	}
	if n := c.sessions.Count(uses); n > 0 {
		return fault.New(fault.Busy, "it is open in %d NBD sessions", n)
	}
	return nil
}

// NotHeld returns an error if a gateway or a program has a hold for which the function uses returns true. The hold of a
// disconnected client counts too.
func (c *Checks) NotHeld(uses func(SessionKey) bool) error {
	holders := c.store.Clients().Holds(func(h clienttable.Hold) bool {
		return uses(SessionKey{Image: h.Image, Snapshot: h.Snapshot, ReadOnly: h.Mode == events.Reading})
	})
	if len(holders) == 0 {
		return nil
	}
	// The message offers the client's eviction only as a last resort, because a running guest would lose its disks.
	h := holders[0]
	return fault.New(fault.Busy, "client %v (%s) has %s open: shut down the guest that uses it, or stop the program; "+
		"only if the client is gone or hangs, end its right with `%s`",
		h.Client, h.Name, SubjectName(c.copy, h.Subject), evictCommand(c.copy, h))
}

// checkSharable refuses to disable an image's feature shared, which allows several writers, while a gateway or a
// program has the image open for writing. Any other intent passes.
func (c *Checks) checkSharable(intent events.Event) error {
	e, ok := intent.(events.FeatureChanged)
	if !ok || e.Feature != events.FeatureShared {
		return nil
	}
	if image, exists := c.store.Image(e.Image); exists && image.Shared() && !e.Enabled {
		return c.NotHeld(func(k SessionKey) bool { return k.Writes(e.Image) })
	}
	return nil
}

// FindSubject looks up s, the image or snapshot that a client's hold or request refers to. It returns the image, and
// the full name of that image or snapshot.
func FindSubject(c *host.Copy, s clienttable.Subject) (*store.Image, events.ImageName, error) {
	image, ok := c.Store.Image(s.Image)
	if !ok {
		return nil, events.ImageName{}, fault.New(fault.NotFound, "the image was removed")
	}
	name := events.ImageName{DirectoryName: c.Dir.Name, Image: image.Name()}
	if s.Snapshot == 0 {
		return image, name, nil
	}
	snapshots := image.Snapshots()
	i := slices.IndexFunc(snapshots, func(info store.SnapshotInfo) bool { return info.ID == s.Snapshot })
	if i < 0 {
		return nil, name, fault.New(fault.NotFound, "the snapshot of %s was removed", name)
	}
	name.Snapshot = snapshots[i].Name
	return image, name, nil
}

// SubjectName returns the name of a subject, as IMAGE or IMAGE@SNAPSHOT.
func SubjectName(c *host.Copy, s clienttable.Subject) string {
	_, name, _ := FindSubject(c, s) // the table has no holds on removed images
	if name.Snapshot != "" {
		return name.Image + "@" + name.Snapshot
	}
	return name.Image
}

// ErrHeld returns the error for a request that a client's hold blocks. what describes the hold, with %s for the image.
func ErrHeld(c *host.Copy, h clienttable.ClientHold, what string) error {
	return fault.New(fault.Busy, "client %v (%s) %s: have it close the image, or end its right with `%s`", h.Client, h.Name,
		fmt.Sprintf(what, SubjectName(c, h.Subject)), evictCommand(c, h))
}

func evictCommand(c *host.Copy, h clienttable.ClientHold) prose.Text {
	return hints.Command("client", "evict", c.Dir.Name.String(), h.Client.String())
}

// WrapWithDirectory makes a directory the subject of an error, and returns nil for nil. It keeps an explicit
// code. Otherwise the code is NotFound for [store.ErrNotFound], and that of [fault.CodeOf] for any other error.
func WrapWithDirectory(name events.DirectoryName, err error) error {
	if err == nil {
		return nil
	}
	subject := prose.Subject(name.String())
	var coded *fault.Error
	switch {
	case errors.As(err, &coded):
		return fault.New(coded.Code, "%s%w", subject, err)
	case errors.Is(err, store.ErrNotFound):
		return fault.New(fault.NotFound, "%s%w", subject, err)
	}
	return fault.New(fault.CodeOf(err), "%s%w", subject, err)
}

// SessionKey identifies what a session has open, and for which client.
type SessionKey struct {
	Image    events.ImageID
	Snapshot events.SnapshotID // 0: the image itself
	ReadOnly bool
	Client   string // its address; empty for a command
	User     string // identifies its program
	Name     string // by which it was opened; empty for a snapshot
}

// Writes reports whether the session may write to an image.
func (k SessionKey) Writes(image events.ImageID) bool { return k.Image == image && !k.ReadOnly }

// Sessions counts the open sessions of a directory. Like a client's handle, it may outlast an opening.
type Sessions struct {
	mu   sync.Mutex
	open map[SessionKey]int
	// writers counts the sessions that have ever been opened for writing, by image.
	writers map[events.ImageID]uint64
}

// NewSessions returns an empty set of sessions.
func NewSessions() *Sessions {
	return &Sessions{open: map[SessionKey]int{}, writers: map[events.ImageID]uint64{}}
}

// Add registers a session. The returned function unregisters it, and may be called more than once.
func (s *Sessions) Add(key SessionKey) func() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[key]++
	if !key.ReadOnly {
		s.writers[key.Image]++
	}
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.open[key]--
		if s.open[key] == 0 {
			delete(s.open, key)
		}
	})
}

// Count returns the number of sessions whose key matches.
func (s *Sessions) Count(match func(SessionKey) bool) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for key, open := range s.open {
		if match(key) {
			n += open
		}
	}
	return n
}

// Writers returns how many sessions have ever opened an image for writing.
func (s *Sessions) Writers(image events.ImageID) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.writers[image]
}

// Keys returns the keys of the open sessions, in no particular order.
func (s *Sessions) Keys() []SessionKey {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.open))
}
