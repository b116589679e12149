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

// removedInfix separates an image's name from the position of the entry that removed it.
const removedInfix = ".removed-"

// trashed is a removed image that is retained, in the node's copy or in a replaced one.
type trashed struct {
	store.Trashed
	in *store.Store
}

func (t trashed) name() string {
	return events.DeriveName(t.Image.Name, removedInfix+t.At.String())
}

// showTrash includes the trash of the node's own copy in lookups.
func (c *Conflicts) showTrash(own *store.Store) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.own = own
}

// trash returns the retained images, those of the oldest copies first. The caller holds mu.
func (c *Conflicts) trash() []trashed {
	var all []trashed
	add := func(in *store.Store) {
		for _, t := range in.Trash().Images() {
			all = append(all, trashed{t, in})
		}
	}
	for _, k := range c.kept {
		add(k.store)
	}
	if c.own != nil {
		add(c.own)
	}
	return all
}

// findTrash returns the retained image with a name, or [fault.NotFound]. The caller holds mu.
func (c *Conflicts) findTrash(name string) (trashed, error) {
	if strings.Contains(name, removedInfix) { // other lookups need not wait for the applier
		for _, t := range c.trash() {
			if t.name() == name {
				return t, nil
			}
		}
	}
	return trashed{}, fault.New(fault.NotFound, "no removed image is kept as %q", name)
}

// exportTrash opens a retained image for reading. The caller holds mu.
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

// removeTrash deletes the retained image with a name. The caller holds mu.
func (c *Conflicts) removeTrash(name string) error {
	t, err := c.findTrash(name)
	if err != nil {
		return err
	}
	err = t.in.Trash().Drop(func(o *store.Trashed) bool { return o.Content == t.Content })
	if err = errors.Join(err, c.removeEmpty()); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// removeEmpty deletes the replaced copies that have nothing left to show. The caller holds mu.
func (c *Conflicts) removeEmpty() error {
	var errs []error
	c.kept = slices.DeleteFunc(c.kept, func(k *replacedCopy) bool {
		if !k.isEmpty() {
			return false
		}
		errs = append(errs, k.store.Close(), store.Destroy(c.fs, k.folder))
		return true
	})
	return errors.Join(errs...)
}

func (k *replacedCopy) isEmpty() bool { return len(k.shown.Images) == 0 && !k.store.Trash().Any() }
