package replayer

import (
	"errors"
	"fmt"

	"tidemark/internal/host"
	"tidemark/internal/store"
)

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
