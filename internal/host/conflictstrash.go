package host

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/store"
)

// removedInfix stands between an image's name and the entry that removed it.
const removedInfix = ".removed-"

// trashed is an image that was removed and is kept: in the node's copy, or in one whose place was taken.
type trashed struct {
	store.Trashed
	in *store.Store
}

func (t trashed) name() string {
	return events.DeriveName(t.Image.Name, removedInfix+t.At.String())
}

// showTrash has the images found, too, that are kept in the node's own copy.
func (c *Conflicts) showTrash(own *store.Store) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.own = own
}

// trash returns the images that were removed and are kept, those of the oldest copies first. It is
// called under the lock.
func (c *Conflicts) trash() []trashed {
	var all []trashed
	add := func(in *store.Store) {
		for _, t := range in.Trash().Images() {
			all = append(all, trashed{t, in})
		}
	}
	for _, k := range c.kept {
		add(k.replica)
	}
	if c.own != nil {
		add(c.own)
	}
	return all
}

// findTrash returns the image that is kept under a name; [fault.NotFound] if there is none. It is
// called under the lock.
func (c *Conflicts) findTrash(name string) (trashed, error) {
	if strings.Contains(name, removedInfix) { // else nobody needs to wait for the applier
		for _, t := range c.trash() {
			if t.name() == name {
				return t, nil
			}
		}
	}
	return trashed{}, fault.New(fault.NotFound, "no removed image is kept as %q", name)
}

// exportTrash opens an image that was removed for reading. It is called under the lock.
func (c *Conflicts) exportTrash(name events.ImageName) (nbd.Device, error) {
	t, err := c.findTrash(name.Image)
	if err != nil || name.Snapshot != "" {
		return nil, fault.New(fault.NotFound, "there is no image %q", name)
	}
	return ReadOnlyExport{
		View:  View{Name: name.String(), Content: t.Content, ReadOnly: true, Gone: t.Content.Removed()},
		close: func() {},
	}, nil
}

// removeTrash gives up the image that is kept under a name. It is called under the lock.
func (c *Conflicts) removeTrash(name string) error {
	t, err := c.findTrash(name)
	if err != nil {
		return err
	}
	err = t.in.Trash().Drop(func(o *store.Trashed) bool { return o.Content == t.Content })
	if err = errors.Join(err, c.removeSpent()); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// removeSpent removes the copies of which nothing is shown any more. It is called under the lock.
func (c *Conflicts) removeSpent() error {
	var errs []error
	c.kept = slices.DeleteFunc(c.kept, func(k *refused) bool {
		if !k.spent() {
			return false
		}
		errs = append(errs, k.replica.Close(), store.Destroy(c.fs, k.folder))
		return true
	})
	return errors.Join(errs...)
}

func (k *refused) spent() bool { return len(k.shown.Images) == 0 && !k.replica.Trash().Any() }
