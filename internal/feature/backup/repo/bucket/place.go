package bucket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
)

// pin is the place at which a [folder] must be. The folder of keys stands for it, because the root may be a mount point,
// or may stay while its content is moved. No file is kept open, or the disk could not be unmounted.
type pin struct {
	place   repo.Place
	byInode bool
}

// Pin implements [repo.Removable].
func (f *folder) Pin(ctx context.Context) (repo.Storage, repo.Place, error) {
	unpinned := *f
	unpinned.pin = nil
	found, err := call(ctx, &unpinned, func() (p pin, err error) {
		p.byInode = keepsInodes(f.path(keysFolder))
		p.place, err = f.locate(p.byInode)
		return p, err
	})
	pinned := *f
	pinned.pin = &found
	return &pinned, found.place, err
}

// locate returns the place that is at the folder's path now.
func (f *folder) locate(byInode bool) (repo.Place, error) {
	place, err := placeOf(f.path(keysFolder), byInode)
	if errors.Is(err, fs.ErrNotExist) {
		return repo.Place{}, nil
	}
	return place, err
}

// checkPlace returns an error if the folder is pinned, and another place is at its path.
func (f *folder) checkPlace() error {
	if f.pin == nil {
		return nil
	}
	switch place, err := f.locate(f.pin.byInode); {
	case err != nil: // not wrapped, because an I/O error here says nothing about the object that was asked for
		return fault.New(fault.CodeOf(classify(err)), "%s", err.Error())
	case place == f.pin.place:
		return nil
	case place == repo.Place{}:
		return f.goneError()
	}
	return fmt.Errorf("%s: %w", f.root, repo.Replaced())
}

// inPlace runs work between two checks of the place, so that a result of another place never counts.
func inPlace[T any](f *folder, work func() (T, error)) (none T, _ error) {
	if err := f.checkPlace(); err != nil {
		return none, err
	}
	result, err := work()
	if err := f.checkPlace(); err != nil {
		return none, err
	}
	return result, err
}

func (f *folder) goneError() error {
	return fault.New(fault.NotFound, "the repository in %s %w", f.root, repo.ErrGone)
}
