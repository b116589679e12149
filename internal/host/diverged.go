package host

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// divergence is part of the marker of a copy that a repair replaced without an operator's decision. It has everything
// that the alarm reports, so the alarm needs neither the directory nor an open copy.
type divergence struct {
	Directory events.DirectoryName      `json:"directory"`
	Common    events.Position           `json:"common"`
	Names     map[events.ImageID]string `json:"names"`
	Partial   bool                      `json:"partial,omitempty"`
}

// MarkDiverged marks the node's copy to be preserved, because it has writes after common that the directory's history
// lacks. It returns the name under which to preserve the copy, or "" if no image has changed. If applied is later than
// the last checkpoint, any image may have changed.
func (d *Directory) NoteDiverged(r *store.Store, common, applied events.Position) (name string, err error) {
	ended := r.Applied().Position
	marker := conflictMarker{Images: r.ImagesChangedSince(common), Diverged: &divergence{
		Directory: d.Name, Common: common, Names: map[events.ImageID]string{}, Partial: applied > ended,
	}}
	for _, image := range r.Images() {
		if slices.Contains(marker.Images, image.ID) {
			marker.Diverged.Names[image.ID] = image.Name
		} else if marker.Diverged.Partial {
			marker.Diverged.Names[image.ID], marker.Images = image.Name, append(marker.Images, image.ID)
		}
	}
	if len(marker.Images) == 0 {
		return "", nil
	}
	// A site that has lost history reuses positions, so an earlier copy may have ended at the same one.
	for marker.Ended = max(ended, applied); ; marker.Ended++ {
		folder := store.Refused(d.Folder(), marker.Ended.String())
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
		d.Log.Error("this node's copy has writes that the directory has lost, and is kept as conflict images: see `tidemark status`",
			"after", common.String(), "folder", folder)
		return marker.Ended.String(), nil
	}
}

// divergedIn describes the preserved copy in a folder. ok is false if an operator discarded it or removed its images.
func divergedIn(fsys vfs.FS, folder string) (c api.DivergedCopy, ok bool, err error) {
	marker, err := readMarker(fsys, folder)
	if errors.Is(err, fs.ErrNotExist) {
		return c, false, nil
	}
	if err != nil || marker.Diverged == nil {
		return c, false, err
	}
	c = api.DivergedCopy{Name: marker.Diverged.Directory.String(), Folder: folder, Common: marker.Diverged.Common, Partial: marker.Diverged.Partial}
	for _, id := range marker.Images {
		c.Images = append(c.Images, ConflictName(marker.Diverged.Names[id], marker.Ended))
	}
	return c, len(c.Images) > 0, nil
}

// reportDiverged adds the node's diverged copies to a report, including those of directories in which it has no seat.
func (s Service) reportDiverged(to *api.Report) {
	if s.Name != events.ServiceReplayer { // a node's services share the folder
		return
	}
	parent := filepath.Clean(s.Node.ReplicaDir(""))
	names, err := s.FS.ReadDir(parent)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.Log.Warn("kept copies cannot be listed", "error", err)
	}
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return !store.IsRefused(name) }) {
		c, ok, err := divergedIn(s.FS, filepath.Join(parent, name))
		if err != nil {
			s.Log.Warn("the marker of a kept copy cannot be read", "folder", name, "error", err)
		} else if ok {
			c.Node = s.Node.Name
			to.Diverged = append(to.Diverged, c)
		}
	}
}

// RemoveSpare deletes this node's copy of a directory that still exists at other nodes. If keep is a name from
// [Directory.MarkDiverged], the copy is preserved instead. Existing conflict images are always preserved.
func (d *Directory) RemoveSpare(keep string) error {
	if err := store.Retire(d.Service.FS, d.Folder(), keep); err != nil {
		return fmt.Errorf("remove %s: %w", d.Name, err)
	}
	folders, err := store.RefusedFolders(d.Service.FS, d.Folder())
	for _, folder := range folders {
		marker, unread := readMarker(d.Service.FS, folder)
		if errors.Is(unread, fs.ErrNotExist) || unread == nil && len(marker.Images) == 0 { // only trash, which other copies have too
			err = errors.Join(err, d.Service.FS.RemoveAll(folder))
		}
	}
	return err
}
