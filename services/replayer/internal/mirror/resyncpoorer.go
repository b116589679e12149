package mirror

import (
	"errors"

	"tidemark/internal/store"
)

// keepOld ends a resync that would lose data: it drops the staging copy, records the request as done, and continues
// with the old copy. A new request finds out whether the cause was fixed.
func (r *Resync) keepOld(why error) error {
	if err := store.Drop(r.Dir.Service.FS, r.Dir.Folder()); err != nil {
		return errors.Join(why, err)
	}
	if r.old.Automatic { // the copy stays disconnected
		return why
	}
	r.Dir.Log.Error("the resync was abandoned; fix the cause and request it again", "error", why)
	if err := r.old.Store.SetResynced(r.Dir.Resync.Number); err != nil {
		return errors.Join(why, err)
	}
	return errReplaced // reopen the same copy
}
