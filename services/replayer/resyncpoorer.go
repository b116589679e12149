package replayer

import (
	"errors"

	"tidemark/internal/store"
)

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
