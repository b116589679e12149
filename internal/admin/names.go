package admin

import (
	"context"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// ParsePool validates a pool's name.
func ParsePool(s string) (api.Pool, error) {
	if err := events.CheckName(s); err != nil {
		return api.Pool{}, fault.New(fault.Usage, "pool: %w", err)
	}
	return api.Pool{Pool: s}, nil
}

// ParseDirectory parses POOL/DIR.
func ParseDirectory(s string) (events.DirectoryName, error) {
	name, err := events.ParseDirectory(s)
	if err != nil {
		return name, fault.New(fault.Usage, "%w", err)
	}
	return name, nil
}

// ParseImage parses POOL/DIR/IMAGE, and rejects a snapshot.
func ParseImage(s string) (events.ImageName, error) {
	name, err := events.ParseImage(s)
	switch {
	case err != nil:
		return name, fault.New(fault.Usage, "%w", err)
	case name.Snapshot != "":
		return name, fault.New(fault.Usage, "%q names a snapshot, not an image", s)
	}
	return name, nil
}

// ParseSnapshot parses POOL/DIR/IMAGE@SNAPSHOT.
func ParseSnapshot(s string) (events.ImageName, error) {
	name, err := events.ParseImage(s)
	switch {
	case err != nil:
		return name, fault.New(fault.Usage, "%w", err)
	case name.Snapshot == "":
		return name, fault.New(fault.Usage, "%q names no snapshot: write it like POOL/DIR/IMAGE@SNAPSHOT", s)
	}
	return name, nil
}

// ParseSibling parses a new image name in dir: either a single word, or a full name in that directory.
func ParseSibling(dir events.DirectoryName, s string) (string, error) {
	if !strings.Contains(s, "/") {
		if err := events.CheckName(s); err != nil {
			return "", fault.New(fault.Usage, "new name: %w", err)
		}
		return s, nil
	}
	name, err := ParseImage(s)
	switch {
	case err != nil:
		return "", err
	case name.DirectoryName != dir:
		return "", fault.New(fault.Usage,
			"new name %q: it is in another directory than %s; an image stays in the directory whose journal it is in", s, dir)
	}
	return name.Image, nil
}

// Target is a resolved image or directory, with an optional snapshot. Image is empty for a whole directory.
type Target struct {
	Directory api.Directory
	Image     string
	Snapshot  string
}

// String returns the target's full name.
func (t Target) String() string {
	s := t.Directory.Name
	if t.Image != "" {
		s = events.DirectoryName{Pool: t.Directory.Pool, Path: t.Directory.Path}.Join(t.Image)
	}
	if t.Snapshot != "" {
		s += "@" + t.Snapshot
	}
	return s
}

// Find resolves a name with an optional snapshot to the image of that name, or else to the directory. A pool alone, or
// a name that ends in a slash, is always a directory.
func (c *Client) Find(ctx context.Context, text string) (Target, error) {
	full, snapshot, found := strings.Cut(text, "@")
	if found {
		if err := events.CheckName(snapshot); err != nil {
			return Target{}, fault.New(fault.Usage, "snapshot of %q: %w", text, err)
		}
	}
	dir, err := ParseDirectory(full)
	if err != nil {
		return Target{}, err
	}
	if strings.Contains(full, "/") && !strings.HasSuffix(full, "/") {
		t, err := c.findImage(ctx, full)
		if fault.CodeOf(err) != fault.NotFound {
			t.Snapshot = snapshot
			return t, err
		}
	}
	d, err := c.Resolve(ctx, dir)
	if fault.CodeOf(err) == fault.NotFound {
		return Target{}, fault.New(fault.NotFound, "there is no image and no directory %s", full)
	}
	return Target{Directory: d, Snapshot: snapshot}, err
}

func (c *Client) findImage(ctx context.Context, text string) (Target, error) {
	name, err := ParseImage(text)
	if err != nil {
		return Target{}, err
	}
	d, err := c.Resolve(ctx, name.DirectoryName)
	if err != nil {
		return Target{}, err
	}
	err = api.ImageInfo.Do(ctx, c.Host(d), api.ImageRequest{Image: name.Image})
	return Target{Directory: d, Image: name.Image}, err
}

// ExplainDirectorySnapshot rewords err if it is a "not found" because name is a directory's snapshot and not an
// image's. It returns other errors unchanged.
func (c *Client) ExplainDirectorySnapshot(ctx context.Context, name events.ImageName, err error) error {
	if fault.CodeOf(err) == fault.NotFound {
		if t, findErr := c.Find(ctx, name.String()); findErr == nil && t.Image == "" {
			return fault.New(fault.NotFound, "%[1]s is a directory, and this command takes the snapshot of one image: %[1]s/IMAGE@%[2]s",
				t.Directory.Name, name.Snapshot)
		}
	}
	return err
}
