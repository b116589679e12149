package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
)

// objections are what only the owner can object to an operation: [store.Store.Check] knows the rest.
type objections struct {
	replica  *store.Store
	copy     *host.Copy
	local    LocalImages
	sessions *sessions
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
func NewChecks(c *host.Copy, local LocalImages, sessions *sessions) *objections {
	return &objections{replica: c.Replica, copy: c, local: local, sessions: sessions, jobs: host.Jobs{Catalog: c.Catalog()}}
}

// allowed returns the first objection to an intent, nil if there is none.
func (o *objections) allowed(intent events.Event) error {
	return cmp.Or(o.unengaged(intent), o.whole(intent), o.local.Allow(intent), o.unused(intent), o.sharable(intent))
}

// unengaged refuses an operation that would change what a job has planned with. A flatten job plans nothing, and
// one that is decided only merges, unless it restores.
func (o *objections) unengaged(intent events.Event) error {
	what := "this operation"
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
	job, ok := o.replica.Jobs().Find(func(j store.Job) bool {
		plans := j.Open() && j.Ending == "" && j.Intent.Type != events.JobFlatten
		return j.Restores() || plans && what != "" && slices.ContainsFunc(store.ImagesOf(intent), j.About)
	})
	if ok {
		return o.jobs.Describe(job).Refuse(cmp.Or(what, "metadata"))
	}
	return nil
}

// whole refuses an operation that needs content which this copy does not have: other copies may,
// and would become something else by it.
func (o *objections) whole(intent events.Event) error {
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
		return o.clonable(e)
	}
	for _, id := range images {
		if image, ok := o.replica.Image(id); ok && image.Aside() != nil {
			return fault.New(fault.ReadOnly, "image %q: %w: %s", image.Name(), store.ErrAside, image.Aside().Cause)
		}
	}
	return nil
}

// clonable refuses a clone of a snapshot that has no content here.
func (o *objections) clonable(e events.ImageCloned) error {
	parent, ok := o.replica.Image(e.Parent)
	if !ok {
		return nil // the replica says so
	}
	for _, info := range parent.Snapshots() {
		if snapshot, ok := parent.Snapshot(info.Name); ok && info.ID == e.Snapshot {
			return snapshot.Shown()
		}
	}
	return nil
}

// unused refuses an operation that would pull something from under the clients that have
// it open: an image or a snapshot that is removed, or the content of an image that is
// open for writing.
func (o *objections) unused(intent events.Event) error {
	uses := func(k sessionKey) bool {
		switch e := intent.(type) {
		case events.ImageRemoved:
			return k.image == e.Image && k.snapshot == 0
		case events.SnapshotRemoved:
			return k.snapshot == e.Snapshot // a pivot may have given it to another image
		case events.SnapshotRolledBack:
			return k.writes(e.Image)
		}
		return false
	}
	if e, ok := intent.(events.ImageResized); ok { // the node's own sessions are told by an error
		image, there := o.replica.Image(e.Image)
		return o.unheld(func(k sessionKey) bool {
			return there && e.Size < image.Size() && k.image == e.Image && k.snapshot == 0
		})
	}
	if err := o.unheld(uses); err != nil {
		return err
	}
	if n := o.sessions.count(uses); n > 0 {
		return fault.New(fault.Busy, "it is open in %d NBD sessions", n)
	}
	return nil
}

// unheld refuses what a gateway or a program has open, also one that is away.
func (o *objections) unheld(uses func(sessionKey) bool) error {
	holders := store.Table(o.replica).Holders(func(h clienttable.Hold) bool {
		return uses(sessionKey{image: h.Image, snapshot: h.Snapshot, readOnly: h.Mode == events.Reading})
	})
	if len(holders) > 0 {
		return errHeld(o.copy, holders[0], "has %s open")
	}
	return nil
}

// sharable refuses the feature shared while a known copy would stop at it, and its end while clients count on it.
func (o *objections) sharable(intent events.Event) error {
	e, ok := intent.(events.FeatureChanged)
	if !ok || e.Feature != events.FeatureShared {
		return nil
	}
	if image, there := o.replica.Image(e.Image); there && image.Shared() && !e.Enabled {
		return o.unheld(func(k sessionKey) bool { return k.writes(e.Image) })
	}
	return o.copy.Dir.Understood(events.RevisionShared, "the feature "+events.FeatureShared)
}

// findSubject returns the image of a subject, and the subject's name.
func findSubject(l *host.Copy, s clienttable.Subject) (*store.Image, events.ImageName, error) {
	image, ok := l.Replica.Image(s.Image)
	if !ok {
		return nil, events.ImageName{}, fault.New(fault.NotFound, "the image was removed")
	}
	name := events.ImageName{DirectoryName: l.Dir.Name, Image: image.Name()}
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

func nameOf(c *host.Copy, s clienttable.Subject) string {
	_, name, _ := findSubject(c, s) // the table holds nothing on images that are gone
	if name.Snapshot != "" {
		return name.Image + "@" + name.Snapshot
	}
	return name.Image
}

// errHeld refuses something because of a client; what says what that does to an image.
func errHeld(c *host.Copy, h clienttable.Holder, what string) error {
	return fault.New(fault.Busy, "client %v (%s) %s: have it close the image, or end its right with `%s`", h.Client, h.Name,
		fmt.Sprintf(what, nameOf(c, h.Subject)), hints.Command("client", "evict", c.Dir.Name.String(), h.Client.String()))
}

// refuse says which directory an error is about and keeps its code.
func InDirectory(name events.DirectoryName, err error) error {
	var coded *fault.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &coded):
		return fault.New(coded.Code, "%s: %w", name, err)
	case errors.Is(err, store.ErrNotFound):
		return fault.New(fault.NotFound, "%s: %w", name, err)
	}
	return fault.New(fault.Internal, "%s: %w", name, err)
}
