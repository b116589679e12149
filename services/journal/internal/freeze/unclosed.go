package freeze

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/store"
)

// Unclosed has the images that their last writer has not closed. That writer may be reconnecting, or has died, and either
// way its file system is still mounted. An empty file in the copy's folder marks each such image, and each that an NBD
// client of this node writes to, so a kill of the node leaves the right marks. It outlasts an opening.
type Unclosed struct {
	fs     vfs.FS
	folder string
	log    *slog.Logger

	mu       sync.Mutex
	writers  map[events.ImageID]int  // the node's NBD sessions that have written
	vanished map[events.ImageID]bool // also if no mark could be made
	// successor has the images that were handed over, and says whether someone has taken charge since.
	successor map[events.ImageID]bool
}

// NewUnclosed returns the unclosed images of the copy in a folder.
func NewUnclosed(fsys vfs.FS, folder string, log *slog.Logger) *Unclosed {
	return &Unclosed{
		fs: fsys, folder: folder, log: log,
		writers: map[events.ImageID]int{}, vanished: map[events.ImageID]bool{}, successor: map[events.ImageID]bool{},
	}
}

// Begin records that an NBD client of this node is about to write to an image. The image then stops counting as left
// open by a vanished writer, because this client may be that writer. The caller calls end when the session ends, and
// says whether the client has closed the image properly. Only the first call of end counts.
func (u *Unclosed) Begin(image events.ImageID) (end func(closed bool)) {
	u.change(image, 1, false)
	var once sync.Once
	return func(closed bool) {
		once.Do(func() {
			u.mu.Lock()
			defer u.mu.Unlock()
			u.set(image, -1, !closed || u.vanished[image])
		})
	}
}

// Add records that a writer has vanished.
func (u *Unclosed) Add(image events.ImageID) { u.change(image, 0, true) }

// Remove records that another writer, or an operator, has taken charge of an image.
func (u *Unclosed) Remove(image events.ImageID) { u.change(image, 0, false) }

// HandOver records that the writer of an image is about to lose its right, and to keep the image open.
func (u *Unclosed) HandOver(image events.ImageID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.successor[image] = false
}

// HasSuccessor reports whether another writer, or an operator, has taken charge of an image since its hand-over. How the
// former writer leaves then no longer matters.
func (u *Unclosed) HasSuccessor(image events.ImageID) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.successor[image]
}

// Has reports whether a writer of an image may have vanished without closing it. It consults the image's mark, the
// empty file that records a writer across restarts. If that file cannot be checked, Has assumes that it exists.
func (u *Unclosed) Has(image events.ImageID) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	marked, err := u.fs.Exists(u.path(image))
	mayBeMarked := marked || err != nil
	// A mark that no session of this node accounts for is from an earlier writer.
	return u.vanished[image] || (mayBeMarked && u.writers[image] == 0)
}

// Sweep forgets the images that no longer exist.
func (u *Unclosed) Sweep(exists func(events.ImageID) bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.successor, func(image events.ImageID, _ bool) bool { return !exists(image) })
	for _, image := range u.marked() {
		if !exists(image) {
			u.set(image, 0, false)
		}
	}
}

// Restore recreates the marks, the empty files that record unclosed images, after they were deleted with the copy's
// folder. It also reads the marks that an earlier process has left, so that a later call can recreate those too. Each
// opening therefore begins with a call.
func (u *Unclosed) Restore() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, image := range u.marked() {
		if u.writers[image] == 0 {
			u.vanished[image] = true
		}
	}
	// u.vanished has a key for each image that needs a mark, also for one that only has a present writer.
	for image, vanished := range u.vanished {
		u.set(image, 0, vanished)
	}
}

// marked returns the images that have a mark, the empty file in u.folder that records a present or vanished writer.
func (u *Unclosed) marked() (images []events.ImageID) {
	names, _ := u.fs.ReadDir(u.folder) // a later call finds what this one misses
	for _, name := range names {
		var image events.ImageID
		if _, err := fmt.Sscanf(name, markFormat, &image); err == nil {
			images = append(images, image)
		}
	}
	return images
}

const markFormat = "unclosed-%d"

func (u *Unclosed) path(image events.ImageID) string {
	return filepath.Join(u.folder, fmt.Sprintf(markFormat, image))
}

// change takes the lock, adds writers to the count of an image's writing NBD sessions, and records whether a writer has
// vanished. If the image was handed over and vanished is false, it also records that another writer or an operator has
// taken charge of the image.
func (u *Unclosed) change(image events.ImageID, writers int, vanished bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, handedOver := u.successor[image]; handedOver && !vanished {
		u.successor[image] = true
	}
	u.set(image, writers, vanished)
}

// set adds writers to the count of an image's writing NBD sessions, and records whether a writer has vanished without
// closing the image. It then creates or removes the image's mark, an empty file that exists while the image has a
// writer or a vanished one. A failure of that file is only logged, because it must not fail a guest's write. The caller
// holds mu.
func (u *Unclosed) set(image events.ImageID, writers int, vanished bool) {
	u.writers[image] += writers
	u.vanished[image] = vanished
	wanted := vanished || u.writers[image] > 0
	if !wanted {
		delete(u.writers, image)
		delete(u.vanished, image)
	}

	marked, err := u.fs.Exists(u.path(image))
	switch {
	case marked && !wanted:
		// The removal is not synced. If a crash brings the mark back, the only harm is that a freeze is refused.
		err = u.fs.Remove(u.path(image))
	case wanted && !marked:
		var file vfs.File
		if file, err = u.fs.Create(u.path(image)); err == nil {
			err = errors.Join(file.Close(), u.fs.SyncDir(u.folder))
		}
	}
	if err != nil {
		u.log.Warn("a restart would forget whether an image was closed", "image", image, "error", err)
	}
}

// WrittenElsewhere reports whether an image was last written while another node owned the directory, so that this node
// cannot know whether the writer closed the image. tags are the directory's claims, of which the last is this node's.
// written returns the position of the image's last write. The result is false if a frozen snapshot was taken after that
// write, or if an operator has accepted the image's state since, at the position cleared.
func WrittenElsewhere(
	tags []events.TagClaimed, written func() events.Position, snapshots []store.SnapshotInfo, cleared events.Position,
) bool {
	for _, t := range slices.Backward(tags) {
		here := tags[len(tags)-1]
		if t.Site == here.Site && t.Node == here.Node {
			continue
		}
		// t is the last tag of another node.
		lastWrite := written()
		frozenSince := func(s store.SnapshotInfo) bool { return s.Frozen && s.Position >= lastWrite }
		return lastWrite.Tag() <= t.Tag && cleared < lastWrite && !slices.ContainsFunc(snapshots, frozenSince)
	}
	return false
}
