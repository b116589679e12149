package replayer

import (
	"context"
	"errors"
	"fmt"

	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// errPoorer says that a new copy lacks an image that the old one shows.
var errPoorer = errors.New("the old copy stays")

// replaceable returns an error if a copy that was prepared lacks an image that the old one shows,
// and otherwise which images the old one had set aside.
func replaceable(old *donor, fresh *store.Store) (aside []store.AsideImage, err error) {
	if old == nil || old.replica == nil {
		return nil, nil
	}
	if err := fresh.MayReplace(old.replica); err != nil {
		return nil, fmt.Errorf("%w: %w", err, errPoorer)
	}
	if err := old.losesNothing(host.HistoryOf(fresh)); err != nil {
		return nil, err
	}
	return old.replica.AsideImages(), nil
}

// keepOld ends a resync that would make the copy here poorer: what was prepared goes, the request
// is carried out as far as it can be, and the old copy is gone on with. Asked again, a resync
// finds out whether the cause was mended.
func (r *resync) keepOld(why error) error {
	if err := store.Drop(r.dir.Service.FS, r.dir.Folder()); err != nil {
		return errors.Join(why, err)
	}
	if r.old.unasked { // the copy stays disconnected
		return why
	}
	r.dir.Log.Error("the resync was given up; mend the cause and ask for it again", "error", why)
	if err := r.old.replica.SetResynced(r.dir.asked.number); err != nil {
		return errors.Join(why, err)
	}
	return errReplaced // by itself
}

// errNotCovered says why a copy is not resynced by itself.
var errNotCovered = fmt.Errorf("it is not resynced by itself, because it may hold what its primary lacks: %w", errPoorer)

// losesNothing returns errNotCovered if a copy that nobody has given up has something that another history lacks.
func (d *donor) losesNothing(other lineage.History) error {
	if !d.unasked || other.Covers(host.HistoryOf(d.replica)) {
		return nil
	}
	return errNotCovered
}

// mayResync is losesNothing for the history of a source.
func (d *donor) mayResync(ctx context.Context, src *remote) error {
	if !d.unasked {
		return nil
	}
	theirs, err := src.askHistory(ctx, host.HistoryOf(d.replica))
	if err != nil {
		return err
	}
	return d.losesNothing(theirs)
}
