package host

import (
	"cmp"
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
	"tidemark/internal/base/lists"
	"tidemark/internal/base/vfs"
	"tidemark/internal/host/repair"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
)

// conflictMarkerFile, in the folder of a replaced copy, lists the images that are shown as conflict images.
const conflictMarkerFile = "refused.json"

// conflictInfix separates an image's name from the position at which its copy ended.
const conflictInfix = ".conflict-"

// Metadata keys of an image that stores a client's refused writes: the name of the intended image, and the client's ID
// and name.
const (
	ConflictOfKey         = "conflict-of"
	ConflictClientKey     = "conflict-client"
	ConflictClientNameKey = "conflict-client-name"
)

// ConflictName returns the name of the conflict image for the writes to an image that were refused at a position.
func ConflictName(image string, at events.Position) string {
	return events.DeriveName(image, conflictInfix+at.String())
}

// isConflictName reports whether name has the form of a result of [ConflictName].
func isConflictName(name string) bool {
	_, position, found := strings.CutLast(name, conflictInfix)
	_, err := events.ParsePosition(position)
	return found && err == nil
}

// RefusedWrites returns the store's conflict images that hold a client's refused writes, sorted by name. An image that
// an operator has renamed no longer counts as a conflict image.
func RefusedWrites(st *store.Store) (all []api.ConflictImage) {
	for name, image := range st.Named(isConflictName) {
		if m := image.Metadata(); m[ConflictOfKey] != "" {
			all = append(all, api.ConflictImage{
				Image: name, Of: m[ConflictOfKey], HasSnapshots: image.HasSnapshots(),
				Client: cmp.Or(m[ConflictClientNameKey], m[ConflictClientKey]),
			})
		}
	}
	slices.SortFunc(all, func(a, b api.ConflictImage) int { return strings.Compare(a.Image, b.Image) })
	return all
}

// AddConflicts adds conflict images to a status, as far as it has room for them.
func AddConflicts(s *api.Status, images []api.ConflictImage) {
	room := api.ConflictImagesMax - len(s.Conflicts)
	s.Conflicts = append(s.Conflicts, images[:min(len(images), room)]...)
}

// conflictMarker is the content of conflictMarkerFile.
type conflictMarker struct {
	Ended  events.Position  `json:"ended"` // where the copy's history ended
	Images []events.ImageID `json:"images"`
	// Diverged is set if a repair replaced the copy, and nil if an operator discarded it.
	Diverged *divergence `json:"diverged,omitempty"`
}

// MarkRefused durably records which images of the copy in dir become conflict images once the copy is replaced. Until
// then the marker has no effect.
func MarkRefused(fsys vfs.FS, dir string, ended events.Position, images []events.ImageID) error {
	return writeMarker(fsys, dir, conflictMarker{Ended: ended, Images: images})
}

func writeMarker(fsys vfs.FS, dir string, marker conflictMarker) error {
	data, err := json.Marshal(marker)
	if err != nil {
		return err
	}
	return vfs.WriteWhole(fsys, filepath.Join(dir, conflictMarkerFile), data)
}

func readMarker(fsys vfs.FS, dir string) (marker conflictMarker, err error) {
	data, err := vfs.ReadWhole(fsys, filepath.Join(dir, conflictMarkerFile))
	if err != nil {
		return marker, err
	}
	return marker, json.Unmarshal(data, &marker)
}

// Conflicts are the images of a directory's former copies, which a resync replaced but preserved. They are read-only,
// and each name ends with the position at which the copy's history ended. They exist only at this node and are not
// journalled, so they stay until each is removed, whatever happens to the directory here. A nil Conflicts is empty.
//
// Images in the [Trash] are looked up here in the same way, but are not listed.
type Conflicts struct {
	fs       vfs.FS
	mu       sync.Mutex
	replaced []*replacedCopy
	own      *store.Store     // the node's copy, for its trash; nil if that trash is not shown
	repairs  *repair.Repairer // of own
}

// replacedCopy is one preserved copy.
type replacedCopy struct {
	folder string
	marker conflictMarker
	store  *store.Store
	gone   map[events.ImageID]chan struct{} // each is closed when its image is no longer shown
}

// OpenConflicts opens the former copies that were replaced but preserved next to the copy in dir, so that their images
// can be shown as read-only conflict images. It also finishes interrupted removals of such copies. A preserved copy
// that cannot be opened only causes a log line, because it must not prevent the directory from being served.
func OpenConflicts(fsys vfs.FS, dir string, log *slog.Logger) *Conflicts {
	c := &Conflicts{fs: fsys}
	folders, err := store.RefusedFolders(fsys, dir)
	if err != nil {
		log.Error("conflict images cannot be listed", "error", err)
	}
	for _, folder := range folders {
		kept, err := openReplaced(fsys, folder)
		if errors.Is(err, store.ErrNoStore) { // its removal was interrupted
			if err := fsys.RemoveAll(folder); err != nil {
				log.Error("the rest of a replaced copy cannot be removed", "folder", folder, "error", err)
			}
			continue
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
		c.replaced = append(c.replaced, kept)
	}
	return c
}

// openReplaced opens a former copy that was replaced but preserved in folder. It also reads the copy's marker, the file
// that lists which of its images are shown as conflict images.
func openReplaced(fsys vfs.FS, folder string) (*replacedCopy, error) {
	st, err := store.Open(fsys, folder)
	if err != nil {
		return nil, err
	}
	marker, err := readMarker(fsys, folder)
	if errors.Is(err, fs.ErrNotExist) && len(st.Images()) == 0 {
		err = nil // the copy is preserved only for its trash
	}
	if err != nil {
		return nil, errors.Join(err, st.Close())
	}
	k := &replacedCopy{folder: folder, marker: marker, store: st, gone: map[events.ImageID]chan struct{}{}}
	for _, id := range marker.Images {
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
	for _, k := range c.replaced {
		for _, id := range k.marker.Images {
			close(k.gone[id])
		}
		errs = append(errs, k.store.Close())
	}
	c.replaced = nil
	c.own = nil
	return errors.Join(errs...)
}

// conflict is one shown image of a replaced copy.
type conflict struct {
	copy  *replacedCopy
	image *store.Image
}

func (k conflict) name() string { return ConflictName(k.image.Name(), k.copy.marker.Ended) }

// all returns the conflict images, sorted by name. The caller holds mu.
func (c *Conflicts) all() []conflict {
	var all []conflict
	for _, k := range c.replaced {
		for _, id := range k.marker.Images {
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
	return lists.Find(c.all(), func(k conflict) bool { return k.name() == name })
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

// keptByResync returns the conflict images of the copies that an operator's resync has replaced. It omits the images of
// copies that an automatic repair has replaced, because [Service.reportDiverged] reports those images.
func (c *Conflicts) keptByResync() (all []api.ConflictImage) {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range c.all() {
		if k.copy.marker.Diverged == nil {
			all = append(all, api.ConflictImage{Image: k.name(), Of: k.image.Name(), Resync: true})
		}
	}
	return all
}

// ReportAtStandby adds to a node's report the conflict images that resyncs have kept at the standby d. Other copies
// list these images in their status, but a report contains no status for a standby.
func (c *Conflicts) ReportAtStandby(d *Directory, to *api.Report) {
	kept := api.DivergedCopy{Name: d.Name.String(), Node: d.Service.Node.Name, Resync: true}
	for _, image := range c.keptByResync() {
		kept.Images = append(kept.Images, image.Image)
	}
	if len(kept.Images) > 0 {
		to.Diverged = append(to.Diverged, kept)
	}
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

// Export opens a conflict image, a snapshot of it, or an image in the trash, for reading. It returns [fault.NotFound]
// if there is none.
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
	e, err := OpenReadOnly(k.copy.store, original, k.copy.gone[k.image.ID()], func() {})
	if err != nil {
		return nil, err
	}
	e.Name = name.String()
	return e, nil
}

// Remove permanently removes a conflict image or an image in the trash. Conflict images are stored in former copies of
// the directory that were replaced. Such a copy is deleted when it has no image left.
func (c *Conflicts) Remove(name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	k, ok := c.find(name)
	if !ok {
		return c.removeTrash(name)
	}
	id := k.image.ID()
	replaced := k.copy
	left := replaced.marker
	left.Images = slices.DeleteFunc(slices.Clone(left.Images), func(i events.ImageID) bool { return i == id })
	if err := writeMarker(c.fs, replaced.folder, left); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	replaced.marker = left
	// This ends the NBD sessions on the image.
	close(replaced.gone[id])
	if len(left.Images) > 0 {
		return nil
	}

	_, trimErr := replaced.store.KeepOnlyTrash()
	if err := errors.Join(trimErr, c.removeEmpty()); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// describe returns the conflict images in the form of the API, sorted by name. The given catalog supplies only the
// directory's ID and name.
func (c *Conflicts) describe(directory Catalog) []api.Image {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var images []api.Image
	for _, k := range c.all() {
		from := Catalog{ID: directory.ID, Name: directory.Name, Store: k.copy.store, ReadOnly: true}
		image := from.describe(k.image.Info())
		image.ConflictOf = image.Image
		image.UUID = "" // it would resolve to the image that replaced this one
		image.Image = k.name()
		image.Name = directory.Name.Join(k.name())
		image.Names = []string{k.name()}
		images = append(images, image)
	}
	return images
}

// divergence is part of the marker of a copy that a repair replaced without an operator's decision. It has everything
// that the alarm reports, so the alarm needs neither the directory nor an open copy.
type divergence struct {
	Directory events.DirectoryName      `json:"directory"`
	Common    events.Position           `json:"common"`
	Names     map[events.ImageID]string `json:"names"`
	Partial   bool                      `json:"partial,omitempty"`
}

// MarkDiverged marks the node's copy to be preserved when it is replaced, because the copy has writes that the
// directory's history lacks. common is the last position that the two share. The images that have changed after common
// become conflict images. It returns the name under which to preserve the copy, or "" if no image has changed.
//
// The parameter applied is the position up to which the copy's files may have been written. It can be after the store's
// own record, [store.Store.Applied]. The store then cannot tell which images have changed, so all count as changed.
func (d *Directory) MarkDiverged(st *store.Store, common, applied events.Position) (name string, err error) {
	ended := st.Applied().Position
	marker := conflictMarker{Images: st.ImagesChangedSince(common), Diverged: &divergence{
		Directory: d.Name, Common: common, Names: map[events.ImageID]string{}, Partial: applied > ended,
	}}
	for _, image := range st.Images() {
		if slices.Contains(marker.Images, image.ID) {
			marker.Diverged.Names[image.ID] = image.Name
		} else if marker.Diverged.Partial {
			marker.Diverged.Names[image.ID] = image.Name
			marker.Images = append(marker.Images, image.ID)
		}
	}
	if len(marker.Images) == 0 {
		return "", nil
	}

	// Find a free name. A site that has lost history reuses positions, so an earlier copy may have ended at the same one.
	for marker.Ended = max(ended, applied); ; marker.Ended++ {
		folder := store.RefusedDir(d.Folder(), marker.Ended.String())
		taken, err := d.Service.FS.Exists(folder)
		if taken {
			continue
		}
		if err == nil {
			err = writeMarker(d.Service.FS, d.Folder(), marker)
		}
		if err != nil {
			return "", fmt.Errorf("keep the diverged copy: %w", err)
		}
		d.Log.Error("this node's copy has writes that the directory has lost, and is kept as conflict images",
			"see", hints.Command("status"),
			"after", common.String(), "folder", folder)
		return marker.Ended.String(), nil
	}
}

// divergedIn describes the preserved former copy in a folder. ok is true only if the copy was replaced automatically
// because it had diverged (and not by an operator's decision), and if it still has conflict images.
func divergedIn(fsys vfs.FS, folder string) (c api.DivergedCopy, ok bool, err error) {
	marker, err := readMarker(fsys, folder)
	if errors.Is(err, fs.ErrNotExist) {
		return c, false, nil
	}
	if err != nil || marker.Diverged == nil {
		return c, false, err
	}
	c = api.DivergedCopy{
		Name: marker.Diverged.Directory.String(), Folder: folder, Common: marker.Diverged.Common, Partial: marker.Diverged.Partial,
	}
	for _, id := range marker.Images {
		c.Images = append(c.Images, ConflictName(marker.Diverged.Names[id], marker.Ended))
	}
	return c, len(c.Images) > 0, nil
}

// reportDiverged adds to a report the copies at this node that were preserved because they had writes that their
// directory has lost. It finds them on disk, so it includes the copies of directories in which the node no longer has a
// seat.
func (s Service) reportDiverged(to *api.Report) {
	if s.Name != events.ServiceReplayer { // the node's services share the folder, so only one reports it
		return
	}
	parent := filepath.Clean(s.Node.ReplicaDir(""))
	names, err := s.FS.ReadDir(parent)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.Log.Warn("kept copies cannot be listed", "error", err)
	}
	for _, name := range names {
		if !store.IsRefused(name) {
			continue
		}
		c, ok, err := divergedIn(s.FS, filepath.Join(parent, name))
		if err != nil {
			s.Log.Warn("the marker of a kept copy cannot be read", "folder", name, "error", err)
		} else if ok {
			c.Node = s.Node.Name
			to.Diverged = append(to.Diverged, c)
		}
	}
}

// RemoveSpare deletes this node's copy of a directory that still exists at other nodes. If keep is not empty, it is a
// name from [Directory.MarkDiverged], and the copy is preserved under that name instead. Copies that were preserved
// earlier stay if they have conflict images, and are deleted if they hold only trash.
func (d *Directory) RemoveSpare(keep string) error {
	if err := store.Retire(d.Service.FS, d.Folder(), keep); err != nil {
		return fmt.Errorf("remove %s: %w", d.Name, err)
	}
	folders, err := store.RefusedFolders(d.Service.FS, d.Folder())
	for _, folder := range folders {
		marker, readErr := readMarker(d.Service.FS, folder)
		onlyTrash := errors.Is(readErr, fs.ErrNotExist) || (readErr == nil && len(marker.Images) == 0)
		if onlyTrash { // nothing is lost, because the directory's copies at other nodes have the trash too
			err = errors.Join(err, d.Service.FS.RemoveAll(folder))
		}
	}
	return err
}

// Stores returns the stores of the replaced copies.
func (c *Conflicts) Stores() (all []*store.Store) {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range c.replaced {
		all = append(all, k.store)
	}
	return all
}

// NamesIn returns the names of the conflict images in one store.
func (c *Conflicts) NamesIn(st *store.Store) (names []string) {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range c.all() {
		if k.copy.store == st {
			names = append(names, k.name())
		}
	}
	return names
}
