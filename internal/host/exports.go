package host

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/store"
)

// Hosted is a directory that a service of this node hosts, as NBD clients see it.
type Held interface {
	Directory() *Directory
	// Served returns the store whose images are currently exported, or an error if there is none.
	Served() (*store.Store, error)
	// Kept returns the conflict images, which are exported too, or nil.
	Kept() *Conflicts
	// Export opens an image or a snapshot. It waits if the directory is being opened.
	Export(ctx context.Context, name events.ImageName) (nbd.Device, error)
}

// Exports are the images of the directories that a service hosts.
type Exports[D Held] struct {
	Held func() []D
}

// List implements [nbd.Exports].
func (e Exports[D]) List(context.Context) ([]string, error) {
	var names []string
	for _, d := range e.Held() {
		for _, name := range d.Kept().Names() {
			names = append(names, d.Directory().Name.Join(name))
		}
		served, err := d.Served()
		if err != nil {
			continue
		}
		names = append(names, exported(d.Directory().Name, served)...)
	}
	slices.Sort(names)
	return names, nil
}

// exported lists a copy's images under all their names, and their snapshots.
func exported(directory events.DirectoryName, r *store.Store) []string {
	var names []string
	for _, info := range r.Images() {
		for _, name := range info.Names {
			names = append(names, directory.Join(name))
		}
		image, ok := r.Image(info.ID)
		if !ok || info.Snapshots == 0 {
			continue
		}
		for _, s := range image.Snapshots() {
			names = append(names, directory.Join(info.Name)+"@"+s.Name)
		}
	}
	return names
}

// Open implements [nbd.Exports].
func (e Exports[D]) Open(ctx context.Context, name string) (nbd.Device, error) {
	image, err := events.ParseImage(name)
	if err != nil {
		return nil, fault.New(fault.NotFound, "export: %w", err)
	}
	for _, d := range e.Held() {
		if d.Directory().Name == image.DirectoryName {
			if kept := d.Kept(); kept.Has(image.Image) && !serves(d, image.Image) {
				return kept.Export(image)
			}
			return d.Export(ctx, image)
		}
	}
	return nil, fault.New(fault.NotFound, "this node serves no export %q", name)
}

// serves reports whether a directory's copy has the named image.
func serves(d Held, image string) bool {
	served, err := d.Served()
	if err != nil {
		return false
	}
	_, ok := served.Lookup(image)
	return ok
}
