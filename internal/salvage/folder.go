// Package salvage takes images out of a stopped node's data folder, without NATS or a site, and changes nothing in it.
//
// An export copies the image as the last checkpoint describes it, and then repeats the later changes of its data on
// the output file. After a kill the store's files may already have some of those. That does no harm if all are
// repeated, because each sets its bytes whatever they were before. So replay needs no versions, and knows nothing of
// layers. It stops at the first operation on the image, which only the applier can execute.
//
// Whatever may make the output wrong or old is a problem of the result, not an error: the file may be all that is left.
package salvage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
	"tidemark/internal/stream/natsd"
	"tidemark/internal/stream/natsd/jsfile"
)

// Folder is a node's data folder. No node can start on it while it is open.
type Folder struct {
	node      site.Node // the site's UUID is empty if nothing tells it
	clustered bool
	copies    []string // the names of the folders that may have a store, except those of local images
	locks     []io.Closer
}

// Open opens a node's data folder for reading, and locks it so that no node can start on it. It fails if a node is
// running on the folder. The caller must close the result.
func Open(dir string) (*Folder, error) {
	f := &Folder{node: site.Node{Data: dir}}
	entries, err := os.ReadDir(f.path(""))
	if errors.Is(err, fs.ErrPermission) {
		return nil, fault.New(fault.Denied, "%w: run this as root, or as the folder's owner", err)
	} else if err != nil {
		return nil, fault.New(fault.NotFound, "%w: name a node's data folder, as given to --data", err)
	}
	for _, e := range entries {
		ofLocalImages := strings.HasSuffix(e.Name(), store.LocalDir(""))
		if !e.Type().IsRegular() && e.Name() != "lost+found" && !ofLocalImages {
			f.copies = append(f.copies, e.Name())
		}
	}

	// Take the locks that a running node holds. If they cannot be listed, each store is still protected by its own lock.
	parts, _ := os.ReadDir(f.node.LocksDir())
	for _, part := range parts {
		lock, err := vfs.ReadOnly().Lock(filepath.Join(f.node.LocksDir(), part.Name()))
		if errors.Is(err, vfs.ErrLocked) {
			f.Close()
			return nil, fault.New(fault.Busy, "a node still runs on %s: stop it, or use 'image export' while it answers", dir)
		} else if err == nil {
			f.locks = append(f.locks, lock)
		}
	}

	f.clustered, _ = natsd.Clustered(f.node.NATSDir()) // after an error, no journal can be read either
	// The home file names the node's site. Release 0.1.0 writes no such file, and a damaged file must not stop a salvage.
	home, _ := site.ReadHome(dir)
	f.node.Site.UUID = home.Site
	if home.Site == "" { // the stream of pools names the site too
		pools := jsfile.StreamFolder(f.node.NATSDir(), events.StreamPools)
		_ = jsfile.ReadStream(pools, 0, func(_ uint64, data []byte) error {
			fact, _ := events.Unmarshal(data)
			if numbered, ok := fact.(*events.SiteNumbered); ok {
				f.node.Site.UUID = numbered.Site
			}
			return nil
		})
	}
	return f, nil
}

// Close releases the folder.
func (f *Folder) Close() {
	for _, lock := range f.locks {
		_ = lock.Close() // it was only read
	}
}

func (f *Folder) path(name string) string { return f.node.ReplicaDir(events.DirectoryID(name)) }

// isSide reports whether the name of a copy's folder is that of a secondary copy, which lies next to the copy that the
// node serves: a vault, a staging copy, or a copy that was replaced.
func isSide(name string) bool { return strings.Contains(name, ".") }

// Copy describes one copy of a directory.
type Copy struct {
	Copy      string  `json:"copy"`      // its folder in replicas/
	Directory string  `json:"directory"` // empty if it cannot be opened
	Role      Role    `json:"role"`
	Images    []Image `json:"images"`
	// Problems are why Images may not be all.
	Problems []string `json:"problems"`
	// Warning is set if another site is known to have replaced it.
	Warning string `json:"warning,omitempty"`
}

// Image describes what an export of an image or a snapshot would give.
type Image struct {
	Image    string          `json:"image"`
	Size     uint64          `json:"size"`
	Position events.Position `json:"position"` // it has the changes up to here
	Time     events.Instant  `json:"time"`     // of the last write to the directory up to there, by the primary's clock; zero is unknown
	Problems []string        `json:"problems"` // why it may be wrong or old
}

// List describes all copies in the data folder, with the images and snapshots that can be exported from each. It reads
// metadata and journals, but no data of images.
func (f *Folder) List(ctx context.Context, o Options) ([]Copy, error) {
	var all []Copy
	for _, name := range f.copies {
		c := Copy{Copy: name, Role: Unknown, Images: []Image{}, Problems: []string{}}
		switch err := f.describe(ctx, &c, o); {
		case ctx.Err() != nil, errors.Is(err, vfs.ErrLocked):
			return nil, cmp.Or(ctx.Err(), err)
		case errors.Is(err, store.ErrNoStore):
			continue
		case err != nil:
			c.Problems = append(c.Problems, err.Error())
		}
		all = append(all, c)
	}
	if len(all) == 0 {
		return nil, fault.New(fault.NotFound, "%s has no copies: check that its volume is mounted", f.path(""))
	}
	slices.SortStableFunc(all, func(a, b Copy) int { return cmp.Compare(a.Directory, b.Directory) })
	return all, nil
}

// describe opens the copy that c names, and fills c with its directory, its role, and what an export would give for
// each image and snapshot. An image with several names is listed under each name.
func (f *Folder) describe(ctx context.Context, c *Copy, o Options) error {
	s, err := f.open(c.Copy)
	if err != nil {
		return err
	}
	defer s.close()
	directory := s.store.Identity().Name
	c.Directory = directory.String()
	if err := s.survey(ctx); err != nil {
		return err
	}
	c.Role = s.role()
	c.Problems = append(c.Problems, s.unlisted()...)
	c.Warning = s.promotedOver()

	for _, info := range s.store.Images() {
		var names []events.ImageName
		for _, name := range info.Names {
			names = append(names, events.ImageName{DirectoryName: directory, Image: name})
		}
		img, _ := s.store.Image(info.ID)
		for _, snapshot := range img.Snapshots() {
			names = append(names, events.ImageName{DirectoryName: directory, Image: info.Name, Snapshot: snapshot.Name})
		}
		for _, name := range names {
			p, err := s.plan(ctx, name, o)
			if err != nil {
				p = &plan{Image: Image{Image: name.String(), Size: info.Size, Problems: []string{err.Error()}}}
			}
			c.Images = append(c.Images, p.Image)
		}
	}
	return nil
}

// find opens the copy of a directory in the data folder. If the parameter only is not empty, it names the copy's
// folder. Otherwise find considers the copies that the node serves, and fails if several of them belong to a directory
// of that name.
func (f *Folder) find(directory events.DirectoryName, only string) (*source, error) {
	var found, failed []string
	for _, name := range f.copies {
		wanted := name == only || (only == "" && !isSide(name))
		if !wanted {
			continue
		}
		switch s, err := f.open(name); {
		case errors.Is(err, vfs.ErrLocked):
			return nil, err
		case errors.Is(err, store.ErrNoStore):
		case err != nil:
			failed = append(failed, name+": "+err.Error())
			// A copy that cannot be opened still counts as a match if the name of its journal's stream shows that it belongs
			// to this directory. Otherwise the copy of an older directory of the same name could be exported in its place.
			journal := events.JournalStream(directory, events.DirectoryID(name))
			if _, err := os.Stat(jsfile.StreamFolder(f.node.NATSDir(), journal)); err == nil {
				found = append(found, name)
			}
		default:
			if s.store.Identity().Name == directory {
				found = append(found, name)
			}
			s.close()
		}
	}

	switch {
	case len(found) == 1:
		return f.open(found[0])
	case len(found) > 1:
		return nil, fault.New(fault.Usage, "several copies are of %s: compare them with 'salvage list', and add --copy %s",
			directory, strings.Join(found, " or --copy "))
	case len(failed) > 0:
		return nil, fault.New(fault.Corrupt, "no copy that can be opened is of %s; %s", directory, strings.Join(failed, "; "))
	}
	return nil, fault.New(fault.NotFound, "%s has no copy of %s: 'salvage list' shows what is there", f.path(only), directory)
}

// checkOutput refuses a name for the output file if it names something other than a regular file, or lies inside the
// data folder. It compares folders by their identity and not by their paths, because symbolic links and bind mounts
// give a folder several paths.
func (f *Folder) checkOutput(name string) error {
	if info, err := os.Lstat(name); name == "-" || (err == nil && !info.Mode().IsRegular()) {
		return fault.New(fault.Usage, "%s is no regular file: name a new file, and not a folder, a link, a device or a pipe", name)
	}

	ownFolders := append([]string{f.node.Data, f.node.NATSDir(), f.path("")}, lists.Map(f.copies, f.path)...)
	var own []fs.FileInfo
	for _, dir := range ownFolders {
		if info, err := os.Stat(dir); err == nil {
			own = append(own, info)
		}
	}

	// Walk up from the file's folder to the root, which is its own parent.
	var below fs.FileInfo
	for dir, _ := filepath.Split(name); ; dir += "../" {
		info, err := os.Stat(dir + ".")
		if err != nil || os.SameFile(info, below) {
			return nil //nolint:nilerr // the creation of the file explains a missing folder
		}
		if slices.ContainsFunc(own, func(o fs.FileInfo) bool { return os.SameFile(o, info) }) {
			return fault.New(fault.Usage, "%s is inside the data folder, which must stay as it is: name a file elsewhere", name)
		}
		below = info
	}
}
