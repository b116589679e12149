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
	note := refusal{Images: r.ImagesChangedSince(common), Diverged: &divergence{
		Directory: d.Name, Common: common, Names: map[events.ImageID]string{}, Partial: applied > ended,
	}}
	for _, image := range r.Images() {
		if slices.Contains(note.Images, image.ID) {
			note.Diverged.Names[image.ID] = image.Name
		} else if note.Diverged.Partial {
			note.Diverged.Names[image.ID], note.Images = image.Name, append(note.Images, image.ID)
		}
	}
	if len(note.Images) == 0 {
		return "", nil
	}
	// A site that has lost history reuses positions, so an earlier copy may have ended at the same one.
	for note.Ended = max(ended, applied); ; note.Ended++ {
		folder := store.Refused(d.Folder(), note.Ended.String())
		taken, err := d.Service.FS.Exists(folder)
		if taken {
			continue
		}
		if err == nil {
			err = writeRefusal(d.Service.FS, d.Folder(), note)
		}
		if err != nil {
			return "", fmt.Errorf("keep the diverged copy: %w", err)
		}
		d.Log.Error("this node's copy has writes that the directory has lost, and is kept as conflict images: see `tidemark status`",
			"after", common.String(), "folder", folder)
		return note.Ended.String(), nil
	}
}

// divergedIn describes the preserved copy in a folder. ok is false if an operator discarded it or removed its images.
func divergedIn(fsys vfs.FS, folder string) (c api.DivergedCopy, ok bool, err error) {
	note, err := readRefusal(fsys, folder)
	if errors.Is(err, fs.ErrNotExist) {
		return c, false, nil
	}
	if err != nil || note.Diverged == nil {
		return c, false, err
	}
	c = api.DivergedCopy{Name: note.Diverged.Directory.String(), Folder: folder, Common: note.Diverged.Common, Partial: note.Diverged.Partial}
	for _, id := range note.Images {
		c.Images = append(c.Images, ConflictName(note.Diverged.Names[id], note.Ended))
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
			s.Log.Warn("the note of a kept copy cannot be read", "folder", name, "error", err)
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
		note, unread := readRefusal(d.Service.FS, folder)
		if errors.Is(unread, fs.ErrNotExist) || unread == nil && len(note.Images) == 0 { // only trash, which other copies have too
			err = errors.Join(err, d.Service.FS.RemoveAll(folder))
		}
	}
	return err
}
