package serve

import (
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/feature/backup/repo"
)

// selectorsMax bounds [pin].Selectors.
const selectorsMax = 256

// moment is a backup that is being served. It is pinned once the scratch folder has files for the writes to its images,
// and a [pin] that ties those files to this backup.
type moment struct {
	backup   repo.Backup
	images   []*image
	scratch  *scratch      // nil: it is read-only
	onPinned func(*moment) // must not block

	mu       sync.Mutex
	pin      pin
	overlays []*overlay // by image; nil until it is pinned
}

func newMoment(p pin, from *objects, onPinned func(*moment)) *moment {
	return &moment{
		backup: p.Backup, pin: p, scratch: from.scratch, onPinned: onPinned,
		images: lists.Map(p.Backup.Images, func(of repo.Image) *image { return newImage(of, p.ChunkBytes, from) }),
	}
}

func (m *moment) isPinned() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.overlays != nil
}

func (m *moment) answersTo(selector string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return selector == m.backup.ID || slices.Contains(m.pin.Selectors, selector)
}

// addSelector makes a selector, the text after the @ of an export, mean this backup from now on. If the backup already
// has files for writes in the scratch folder, the selector is saved there, so that it survives a restart.
func (m *moment) addSelector(selector string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := m.pin
	next.Selectors = append(next.Selectors, selector)
	// Many different timestamps (@TIME) can select the same backup. They are the "times" that the error speaks of.
	if len(next.Selectors) > selectorsMax {
		return fault.New(fault.Usage, "that backup has been opened under too many times: write @%s", m.backup.ID)
	}
	if m.overlays != nil {
		if err := m.scratch.store(next); err != nil {
			return err
		}
	}
	m.pin = next
	return nil
}

func (m *moment) overlayName(i int) string {
	return filepath.Join(m.scratch.folderOf(m.backup.Directory), strconv.Itoa(i))
}

// overlay returns the overlay of image i: the files in the scratch folder that take the writes to that image. The first
// call creates the overlays of all images, which ties the directory to this backup for good. That is not done when an
// export is opened, because a client that lists the exports opens them all.
func (m *moment) overlay(i int) (*overlay, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.overlays == nil {
		if err := m.create(); err != nil {
			return nil, err
		}
	}
	return m.overlays[i], nil
}

// create makes an empty overlay (the files for a guest's writes) for each image of the backup, and opens the overlays.
// In between, it stores the pin, the file that says which backup the overlays belong to. The overlays count only once
// the pin is stored.
func (m *moment) create() error {
	if err := m.scratch.fs.MkdirAll(m.scratch.folderOf(m.backup.Directory)); err != nil {
		return err
	}
	for i, image := range m.images {
		if err := createOverlay(m.scratch.fs, m.overlayName(i), image.Size); err != nil {
			return err
		}
	}
	if err := m.scratch.store(m.pin); err != nil {
		return err
	}
	return m.open()
}

// open opens the overlay (the files with a guest's writes) of each image of the backup, and then calls m.onPinned. The
// overlays must exist, and so must the pin, the file that says which backup they belong to.
func (m *moment) open() error {
	for i, image := range m.images {
		o, err := openOverlay(m.scratch.fs, m.overlayName(i), image, image.Size)
		if err != nil {
			return errors.Join(err, m.close())
		}
		m.overlays = append(m.overlays, o)
	}
	m.onPinned(m)
	return nil
}

func (m *moment) close() (err error) {
	for _, o := range m.overlays {
		err = errors.Join(err, o.close())
	}
	m.overlays = nil
	return err
}
