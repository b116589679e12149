package state

import (
	"fmt"
	"iter"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// CheckName validates and normalises the name of a directory.
func CheckName(n events.DirectoryName) (events.DirectoryName, error) {
	if err := events.CheckName(n.Pool); err != nil {
		return n, fault.New(fault.Usage, "pool: %w", err)
	}
	if !strings.HasPrefix(n.Path, "/") {
		return n, fault.New(fault.Usage, "directory: the path %q is not absolute", n.Path)
	}
	path, err := events.CleanPath(n.Path)
	if err != nil {
		return n, fault.New(fault.Usage, "directory: %w", err)
	}
	return events.DirectoryName{Pool: n.Pool, Path: path}, nil
}

// IsID reports whether s has the form of an ID that a site generates.
func IsID(s string) bool {
	return s != "" && len(s) <= 64 && events.Token(s) == s
}

func NoPoolError(pool string) error { return fault.New(fault.NotFound, "there is no pool %q", pool) }

// Find returns a directory by name.
func (s *State) Find(name events.DirectoryName) (*Directory, error) {
	if s.Pools[name.Pool] == nil {
		return nil, NoPoolError(name.Pool)
	}
	id, ok := s.Names[name]
	if !ok {
		return nil, fault.New(fault.NotFound, "there is no directory %s", name)
	}
	return s.Directories[id], nil
}

// FindActive is like Find, but fails for a directory that is being removed.
func (s *State) FindActive(name events.DirectoryName) (*Directory, error) {
	d, err := s.Find(name)
	if err == nil && d.Removing {
		return nil, fault.New(fault.Busy, "the directory %s is being removed", name)
	}
	return d, err
}

// CheckNameFree returns an error if a name is taken.
func (s *State) CheckNameFree(name events.DirectoryName) error {
	id, taken := s.Names[name]
	if !taken {
		return nil
	}
	d := s.Directories[id]
	switch {
	case d.Removing:
		return fault.New(fault.Busy, "the directory %s is being removed: try again when that is done", name)
	case d.Intent.Role == events.Slave:
		return fault.New(fault.Exists, "the directory %s exists already: it follows a peer", name)
	}
	return fault.New(fault.Exists, "the directory %s exists already: it is primary here", name)
}

// PathsIn returns the paths of a pool's directories.
func (s *State) PathsIn(pool string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for name := range s.Names {
			if name.Pool == pool && !yield(name.Path) {
				return
			}
		}
	}
}

func Plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
