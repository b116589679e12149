package host

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// conflictMarkerFile lists, in the folder of a replaced copy, which of its images are shown.
const conflictMarkerFile = "refused.json"

// conflictInfix separates an image's name from the position at which its copy ended.
const conflictInfix = ".conflict-"

// Metadata keys of an image that stores a client's refused writes: the name of the intended image, and the client.
const (
	ConflictOfKey     = "conflict-of"
	ConflictClientKey = "conflict-client"
)

// ConflictName returns the name of the conflict image for the writes to an image that were refused at a position.
func ConflictName(image string, at events.Position) string {
	return events.DeriveName(image, conflictInfix+at.String())
}

// conflictMarker is the content of conflictMarkerFile.
type conflictMarker struct {
	Ended  events.Position  `json:"ended"` // where its history ended
	Images []events.ImageID `json:"images"`
	// Diverged is set if a repair replaced the copy, and nil if an operator discarded it.
	Diverged *divergence `json:"diverged,omitempty"`
}

// MarkRefused durably records which images of the copy in dir are shown once the copy is replaced. Until then the
// marker has no effect.
func NoteRefused(fsys vfs.FS, dir string, ended events.Position, images []events.ImageID) error {
	return writeMarker(fsys, dir, conflictMarker{Ended: ended, Images: images})
}

func writeMarker(fsys vfs.FS, dir string, r conflictMarker) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return vfs.WriteWhole(fsys, filepath.Join(dir, conflictMarkerFile), data)
}

func readMarker(fsys vfs.FS, dir string) (r conflictMarker, err error) {
	data, err := vfs.ReadWhole(fsys, filepath.Join(dir, conflictMarkerFile))
	if err != nil {
		return r, err
	}
	return r, json.Unmarshal(data, &r)
}

// Conflicts are the images of the copies of a directory that a resync replaced and preserved. They are read-only, and
// each name ends with the position at which the copy's history ended. They belong to this node alone and to no history,
// so they stay until each is removed, whatever happens to the directory here. A nil Conflicts is empty.
//
// Images in the [Trash] are looked up here in the same way, but are not listed.
type Conflicts struct {
	fs   vfs.FS
	dir  string // of the node's copy
	log  *slog.Logger
	mu   sync.Mutex
	kept []*replacedCopy
	own  *store.Store // the node's copy, for its trash; nil if that trash is not shown
}

// replacedCopy is one preserved copy.
type replacedCopy struct {
	folder string
	shown  conflictMarker
	store  *store.Store
	gone   map[events.ImageID]chan struct{} // each is closed when its image is no longer shown
}

// OpenConflicts opens the preserved copies next to the copy in dir. One that cannot be opened is logged and left
// untouched, because it must not prevent the directory from being served.
func OpenConflicts(fsys vfs.FS, dir string, log *slog.Logger) *Conflicts {
	c := &Conflicts{fs: fsys, dir: dir, log: log}
	folders, err := store.RefusedFolders(fsys, dir)
	if err != nil {
		log.Error("conflict images cannot be listed", "error", err)
	}
	for _, folder := range folders {
		kept, err := openReplaced(fsys, folder)
		if errors.Is(err, store.ErrNotFound) { // its removal was interrupted
			err = fsys.RemoveAll(folder)
		}
		if err != nil {
			log.Error("conflict images cannot be shown", "folder", folder, "error", err)
			continue
		}
		if kept.isEmpty() { // the removal of its last image was interrupted
			if err := errors.Join(kept.store.Close(), store.Destroy(fsys, folder)); err != nil {
				log.Error("a replaced copy without conflict images cannot be removed", "folder", folder, "error", err)
			}
			continue
		}
		c.kept = append(c.kept, kept)
	}
	return c
}

func openReplaced(fsys vfs.FS, folder string) (*replacedCopy, error) {
	r, err := store.Open(fsys, folder)
	if err != nil {
		return nil, err
	}
	shown, err := readMarker(fsys, folder)
	if errors.Is(err, fs.ErrNotExist) && len(r.Images()) == 0 {
		err = nil // the copy is preserved only for its trash
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	k := &replacedCopy{folder: folder, shown: shown, store: r, gone: map[events.ImageID]chan struct{}{}}
	for _, id := range shown.Images {
		k.gone[id] = make(chan struct{})
	}
	return k, nil
}

// Close ends all sessions on conflict images and closes their copies.
func (c *Conflicts) Close() error {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var errs []error
	for _, k := range c.kept {
		for _, id := range k.shown.Images {
			close(k.gone[id])
		}
		errs = append(errs, k.store.Close())
	}
	c.kept, c.own = nil, nil
	return errors.Join(errs...)
}

// conflict is one shown image of a replaced copy.
type conflict struct {
	of    *replacedCopy
	image *store.Image
}

func (k conflict) name() string { return ConflictName(k.image.Name(), k.of.shown.Ended) }

// all returns the conflict images, sorted by name. The caller holds mu.
func (c *Conflicts) all() []conflict {
	var all []conflict
	for _, k := range c.kept {
		for _, id := range k.shown.Images {
			if image, ok := k.store.Image(id); ok {
				all = append(all, conflict{k, image})
			}
		}
	}
	slices.SortFunc(all, func(a, b conflict) int { return strings.Compare(a.name(), b.name()) })
	return all
}

// find returns the named conflict image. The caller holds mu.
func (c *Conflicts) find(name string) (conflict, bool) {
	if !strings.Contains(name, conflictInfix) {
		return conflict{}, false
	}
	for _, k := range c.all() {
		if k.name() == name {
			return k, true
		}
	}
	return conflict{}, false
}

// Names returns the names of the conflict images, in order.
func (c *Conflicts) Names() []string {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var names []string
	for _, k := range c.all() {
		names = append(names, k.name())
	}
	return names
}

// Has reports whether the name belongs to a conflict image or to an image in the trash.
func (c *Conflicts) Has(name string) bool {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.find(name); ok {
		return true
	}
	_, err := c.findTrash(name)
	return err == nil
}

// Export opens a conflict image, or a snapshot of it, for reading. It returns [fault.NotFound] if there is none.
func (c *Conflicts) Export(name events.ImageName) (nbd.Device, error) {
	if c == nil {
		return nil, fault.New(fault.NotFound, "there is no image %q", name)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	k, ok := c.find(name.Image)
	if !ok {
		return c.exportTrash(name)
	}
	original := name
	original.Image = k.image.Name()
	e, err := OpenReadOnly(k.of.store, original, k.of.gone[k.image.ID()], func() {})
	if err != nil {
		return nil, err
	}
	e.Name = name.String()
	return e, nil
}

// Remove permanently removes a conflict image. Its copy is deleted with its last image.
func (c *Conflicts) Remove(name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	k, ok := c.find(name)
	if !ok {
		return c.removeTrash(name)
	}
	id, of := k.image.ID(), k.of
	left := of.shown
	left.Images = slices.DeleteFunc(slices.Clone(left.Images), func(i events.ImageID) bool { return i == id })
	if err := writeMarker(c.fs, of.folder, left); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	of.shown = left
	close(of.gone[id])
	if len(left.Images) > 0 {
		return nil
	}
	_, err := of.store.KeepOnlyTrash()
	if err = errors.Join(err, c.removeEmpty()); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// describe returns the conflict images of a directory, by name.
func (c *Conflicts) describe(directory Catalog) []api.Image {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var images []api.Image
	for _, k := range c.all() {
		from := Catalog{ID: directory.ID, Name: directory.Name, Replica: k.of.store, ReadOnly: true}
		image := from.describe(k.image.Info())
		image.ConflictOf, image.UUID = image.Image, "" // the UUID would resolve to the image that replaced it
		image.Image, image.Name, image.Names = k.name(), directory.Name.Join(k.name()), []string{k.name()}
		images = append(images, image)
	}
	return images
}
