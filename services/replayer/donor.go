package replayer

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// donor is the copy that a resync is to replace: what it has need not travel. A nil donor
// has nothing.
type donor struct {
	replica *store.Store // nil: it cannot be opened
	// whole: its files hold what its versions say. Of one that is not, blocks are taken by
	// their digests alone.
	whole bool
	// outdated: nothing that only this copy has is given up, so that every source will do from
	// which a first sync would take.
	outdated bool
	// unasked: nobody has given up what only this copy has, so it must have nothing that its primary lacks.
	unasked bool
	// lacksPoint: it cannot apply a restore, because it lacks the restore point, and has no way on but the resync.
	lacksPoint bool
	// A version stands for one content only if it is of the history that the donor and the
	// source have in common, which ends at common, and lies behind unsure.
	common, unsure events.Position
}

// trust finds out which versions stand for one content in the donor and in the source, of
// whose history is told.
func (d *donor) trust(source lineage.History) {
	// An image that was set aside may hold parts of what it lacks.
	if d.exact() && d.replica.Whole() == nil {
		d.unsure, d.common = host.ExactVersions(host.HistoryOf(d.replica), source)
	}
}

// takesAnySource reports whether a source will do that is not primary: all that is wanted is a later state of the
// same history, and [donor.mayResync] sees to that.
func (d *donor) takesAnySource() bool { return d.lacksPoint && d.unasked }

func (d *donor) exact() bool { return d != nil && d.replica != nil && d.whole }

// has reports whether the donor has the very same of an object as a source, in whose list
// it is the i-th: of one version of a common history there is one content.
func (d *donor) has(id objectID, page api.SyncObjectsReply, i int) bool {
	if !d.exact() || len(page.Versions) != len(page.Objects) || len(page.Bitmaps) != store.DigestSize*len(page.Objects) {
		return false
	}
	mine, err := d.replica.Reader().ImprintObject(id.layer, id.index)
	return err == nil && d.unsure < mine.Version && mine.Version <= d.common && uint64(mine.Version) == page.Versions[i] &&
		mine.Bitmaps == store.Digest(page.Bitmaps[store.DigestSize*i:][:store.DigestSize])
}

// take returns an object of which the donor has the very same as the source. Nothing is
// applied to the donor, and nothing is merged in it, since that was found.
func (d *donor) take(w wanted) (store.ObjectCopy, error) {
	object, err := d.replica.Reader().CopyObject(w.layer, w.index, nil)
	object.AtLeast, object.AtMost = w.here, max(w.here, object.Version)
	return object, err
}

// shown returns what the donor most likely has in the place of an object.
func (d *donor) shown(w wanted) (store.ObjectCopy, error) {
	if d == nil || d.replica == nil {
		return store.ObjectCopy{}, nil
	}
	object, err := d.replica.Reader().ShownObject(w.like, w.index, nil)
	object.Data = slices.Clip(object.Data)
	return object, err
}

// losesNothing returns errNotCovered if a copy that nobody has given up has something that another history lacks.
func (d *donor) losesNothing(other lineage.History) error {
	if !d.unasked || other.Covers(host.HistoryOf(d.replica)) {
		return nil
	}
	return errNotCovered
}

// errNotCovered says why a copy is not resynced by itself.
var errNotCovered = fmt.Errorf("it is not resynced by itself, because it may hold what its primary lacks: %w", errPoorer)

// errPoorer says that a new copy lacks an image that the old one shows.
var errPoorer = errors.New("the old copy stays")

// CheckReplacement returns [ErrIncomplete] if staging lacks an image that the donor shows, or, in an automatic resync,
// a part of the donor's history.
func (d *donor) CheckReplacement(staging *store.Store) error {
	if d.replica == nil {
		return nil
	}
	if err := staging.MayReplace(d.replica); err != nil {
		return fmt.Errorf("%w: %w", err, errPoorer)
	}
	return d.losesNothing(host.HistoryOf(staging))
}

// Rebuild replaces the node's copy with a staging copy that is filled from a source. A resync and the rebuild of a
// standby are both such a procedure, and differ in these steps.
type Rebuild struct {
	// Open opens or creates the staging copy.
	Open func() (*store.Store, error)
	// Connect registers with a source, and returns a session that replicates from it into the staging copy.
	Connect func(ctx context.Context, staging *store.Store) (*following, error)
	// CatchUp fills the staging copy and replays the journal into it. It returns [ErrCaughtUp] once the copy may be
	// swapped in. Any other result ends the attempt.
	CatchUp func(ctx context.Context, s *following) error
	// Swap durably marks the staging copy as the replacement. The folders are exchanged at the next opening.
	Swap func(ctx context.Context, s *following) error
}

// Run makes one attempt. After a failure the staging copy stays on disk, so that the next attempt can resume it.
func (r Rebuild) Run(ctx context.Context) (err error) {
	staging, err := r.Open()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, staging.Close()) }()
	s, err := r.Connect(ctx, staging)
	if err != nil {
		return err
	}
	defer s.src.leave()
	if err := r.CatchUp(ctx, s); !errors.Is(err, errLevel) {
		return err
	}
	return r.Swap(ctx, s)
}
