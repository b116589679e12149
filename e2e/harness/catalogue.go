package harness

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/go-cmp/cmp"

	"tidemark/internal/nbd/nbdclient"
)

// Catalogue is everything that a directory holds: images by the first of their names, with
// their contents.
type Catalogue map[string]ImageState

type ImageState struct {
	Names    []string // sorted
	Content  []byte
	Metadata map[string]string
	Snaps    map[string]SnapState
	Parent   string // IMAGE@SNAP, the image by the first of its names
}

type SnapState struct {
	Content   []byte
	Protected bool
}

// Clone returns a copy whose maps may be changed. Contents are never changed in place.
func (c Catalogue) Clone() Catalogue {
	out := Catalogue{}
	for key, image := range c {
		image.Names = slices.Clone(image.Names)
		image.Metadata = maps.Clone(image.Metadata)
		image.Snaps = maps.Clone(image.Snaps)
		out[key] = image
	}
	return out
}

// named returns the key of an image.
func (c Catalogue) named(name string) (string, bool) {
	for key, image := range c {
		if slices.Contains(image.Names, name) {
			return key, true
		}
	}
	return "", false
}

// With returns a copy in which an image was changed, nil if there is no such image or change
// says no.
func (c Catalogue) With(name string, change func(*ImageState) bool) Catalogue {
	key, ok := c.named(name)
	if !ok {
		return nil
	}
	out := c.Clone()
	image := out[key]
	if !change(&image) {
		return nil
	}
	slices.Sort(image.Names)
	delete(out, key)
	out[image.Names[0]] = image
	out.reparent(key+"@", image.Names[0]+"@")
	return out
}

// reparent changes how the parents of clones are called.
func (c Catalogue) reparent(from, to string) {
	for key, image := range c {
		if rest, ok := strings.CutPrefix(image.Parent, from); ok {
			image.Parent = to + rest
			c[key] = image
		}
	}
}

// renameParent is reparent for one snapshot.
func (c Catalogue) renameParent(from, to string) {
	for key, image := range c {
		if image.Parent == from {
			image.Parent = to
			c[key] = image
		}
	}
}

// Plus returns a copy with one more image.
func (c Catalogue) Plus(name string, content []byte, parent string) Catalogue {
	out := c.Clone()
	out[name] = ImageState{
		Names: []string{name}, Content: content, Parent: parent,
		Metadata: map[string]string{}, Snaps: map[string]SnapState{},
	}
	return out
}

// hasClones reports whether an image stands on a snapshot.
func (c Catalogue) hasClones(parent string) bool {
	for _, image := range c {
		if image.Parent == parent {
			return true
		}
	}
	return false
}

// Difference says how two catalogues differ; nothing if they do not.
func (c Catalogue) Difference(d Catalogue) string {
	return cmp.Diff(c, d, cmp.Comparer(func(a, b []byte) bool { return bytes.Equal(a, b) }))
}

// ShownImage is an image as the command line shows it.
type ShownImage struct {
	Names  []string `json:"names"`
	Parent string   `json:"parent"`
}

// CatalogueOf reads everything that a directory holds, over the command line and NBD.
func CatalogueOf(s *Site, dir string) Catalogue {
	s.T.Helper()
	out := Catalogue{}
	for _, shown := range Query[[]ShownImage](s, "image", "list", dir) {
		slices.Sort(shown.Names)
		name := dir + "/" + shown.Names[0]
		image := ImageState{Names: shown.Names, Parent: shown.Parent, Metadata: map[string]string{}, Snaps: map[string]SnapState{}}
		image.Content = ContentOf(s, name)
		for _, pair := range Query[[]struct{ Key, Value string }](s, "image", "meta", "list", name) {
			image.Metadata[pair.Key] = pair.Value
		}
		for _, snap := range Query[[]struct {
			Snapshot  string `json:"snapshot"`
			Protected bool   `json:"protected"`
		}](s, "snap", "list", name) {
			image.Snaps[snap.Snapshot] = SnapState{ContentOf(s, name+"@"+snap.Snapshot), snap.Protected}
		}
		out[shown.Names[0]] = image
	}
	for key, image := range out { // a parent may be called by any of its names
		if parent, snap, ok := strings.Cut(image.Parent, "@"); ok {
			first, _ := out.named(parent)
			image.Parent = first + "@" + snap
			out[key] = image
		}
	}
	return out
}

// ContentOf reads an export whole.
func ContentOf(s *Site, export string) []byte {
	s.T.Helper()
	content := []byte{}
	s.Contents(export, func(_ uint64, p []byte) { content = append(content, p...) })
	return content
}

// Overwrite writes somewhere into an image, and returns what the catalogue becomes.
func Overwrite(ctx context.Context, s *Site, dir string, c Catalogue, name string, at int, data []byte) (Catalogue, error) {
	conn := s.Dial(dir + "/" + name)
	defer Goodbye(ctx, conn)
	if err := conn.WriteAt(ctx, data, uint64(at), true); err != nil {
		return nil, fmt.Errorf("write to %s: %w", name, err)
	}
	return c.With(name, func(image *ImageState) bool {
		image.Content = bytes.Clone(image.Content)
		copy(image.Content[at:], data)
		return true
	}), nil
}

// Goodbye ends a session in order: the server knows then that it is over.
func Goodbye(ctx context.Context, conn *nbdclient.Conn) { _ = conn.Close(ctx) }

// Operation is one command and what it makes of a catalogue; nil if it must be refused.
type Operation struct {
	Args   []string
	Effect func(Catalogue) Catalogue
}

func (o Operation) String() string { return strings.Join(o.Args, " ") }
