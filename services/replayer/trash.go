package replayer

import (
	"context"
	"errors"
	"time"

	"tidemark/internal/api"
	"tidemark/internal/fault"
	"tidemark/internal/holder"
	"tidemark/internal/replica"
)

// tendTrash keeps the images that the primary removes for as long as the directory's settings say, and
// answers for them, until ctx ends.
func (f *follower) tendTrash(ctx context.Context, own *ownCopy) error {
	s := f.service
	trash := holder.NewTrash(own.Catalog(), f.dir.Folder(), f.dir.Damage())
	trash.Keep = func() (time.Duration, <-chan struct{}) {
		changed := s.settingsChanged()
		return s.settings(f.dir.ID).KeepRemoved, changed
	}
	restore := api.On(api.HolderSubject(f.dir.ID, api.TrashRestore), func(context.Context, api.TrashRestoreRequest) (api.Image, error) {
		return api.Image{}, fault.New(fault.NotPrimary, "directory %s is not primary at this site: promote it, or restore the image in a directory that is", f.dir.Name)
	})
	stop, err := f.dir.Serve(ctx, append(trash.Handlers(), restore)...)
	if err != nil {
		return err
	}
	defer stop()
	select {
	case <-s.configured.known: // else nothing would seem to be kept
		trash.Run(ctx)
	case <-ctx.Done():
	}
	return nil
}

// trashKept returns an error while a copy that nobody holds has an image that was removed and is still to be
// kept. Nobody gives up there what is over.
func trashKept(r *replica.Replica) error {
	keep, until := r.KeepsRemoved(), time.Now()
	for _, t := range r.Trash() {
		if end := t.Since.Time().Add(keep); end.After(until) {
			until = end
		}
	}
	if !until.After(time.Now()) {
		return nil
	}
	return fault.New(fault.Busy, "images that were removed at the primary are kept in it until %s", until.Format(time.RFC3339))
}

// givenUp returns an error if something is still to be kept of a copy whose place was taken.
func (s *Service) givenUp(folder string) error {
	r, err := replica.Open(s.deps.FS, folder)
	if err == nil && len(r.Images()) == 0 {
		return errors.Join(trashKept(r), r.Close())
	}
	if err == nil {
		_ = r.Close() // it was only read
	}
	return fault.New(fault.Busy, "what a resync gave up is kept beside it, as conflict images")
}
