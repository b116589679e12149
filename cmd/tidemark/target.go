package main

import (
	"context"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// ParseSnapshot parses POOL/DIR/IMAGE@SNAPSHOT.
func parseSnapshot(s string) (events.ImageName, error) {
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
func sibling(dir events.DirectoryName, s string) (string, error) {
	if !strings.Contains(s, "/") {
		if err := events.CheckName(s); err != nil {
			return "", fault.New(fault.Usage, "new name: %w", err)
		}
		return s, nil
	}
	name, err := parseImage(s)
	switch {
	case err != nil:
		return "", err
	case name.DirectoryName != dir:
		return "", fault.New(fault.Usage, "new name %q: it is in another directory than %s; an image stays in the directory whose journal it is in", s, dir)
	}
	return name.Image, nil
}

// Target is a resolved image or directory, with an optional snapshot. Image is empty for a whole directory.
type target struct {
	directory api.Directory
	image     string
	snapshot  string
}

// String returns the target's full name.
func (t target) String() string {
	s := t.directory.Name
	if t.image != "" {
		s = events.DirectoryName{Pool: t.directory.Pool, Path: t.directory.Path}.Join(t.image)
	}
	if t.snapshot != "" {
		s += "@" + t.snapshot
	}
	return s
}

// Find resolves a name with an optional snapshot to the image of that name, or else to the directory. A pool alone, or
// a name that ends in a slash, is always a directory.
func (s *client) find(ctx context.Context, text string) (target, error) {
	full, snapshot, found := strings.Cut(text, "@")
	if found {
		if err := events.CheckName(snapshot); err != nil {
			return target{}, fault.New(fault.Usage, "snapshot of %q: %w", text, err)
		}
	}
	dir, err := parseDirectory(full)
	if err != nil {
		return target{}, err
	}
	if strings.Contains(full, "/") && !strings.HasSuffix(full, "/") {
		t, err := s.findImage(ctx, full)
		if fault.CodeOf(err) != fault.NotFound {
			t.snapshot = snapshot
			return t, err
		}
	}
	d, err := s.Resolve(ctx, dir)
	if fault.CodeOf(err) == fault.NotFound {
		return target{}, fault.New(fault.NotFound, "there is no image and no directory %s", full)
	}
	return target{directory: d, snapshot: snapshot}, err
}

func (s *client) findImage(ctx context.Context, text string) (target, error) {
	name, err := parseImage(text)
	if err != nil {
		return target{}, err
	}
	d, err := s.Resolve(ctx, name.DirectoryName)
	if err != nil {
		return target{}, err
	}
	_, err = CallHostRetry[api.Image](ctx, s, d, api.ImageInfo, api.ImageRequest{Image: name.Image})
	return target{directory: d, image: name.Image}, err
}

// ExplainDirectorySnapshot rewords a "not found" that comes from naming a directory's snapshot instead of an image's.
func (s *client) explainDirectorySnapshot(ctx context.Context, name events.ImageName, err error) error {
	if fault.CodeOf(err) == fault.NotFound {
		if t, missing := s.find(ctx, name.String()); missing == nil && t.image == "" {
			return fault.New(fault.NotFound, "%[1]s is a directory, and this command takes the snapshot of one image: %[1]s/IMAGE@%[2]s", t.directory.Name, name.Snapshot)
		}
	}
	return err
}
