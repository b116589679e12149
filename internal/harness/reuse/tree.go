package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// tree has a digest for each file and folder of a clone, by its path from the root. That of a folder covers only the
// names in it.
type tree map[string]string

func digest(parts ...any) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", parts)))
}

// readTree reads the files that git does not ignore, whether or not they are committed. It copies them to a folder, unless
// that is "".
func readTree(root, copyTo string) (tree, error) {
	listed, err := output(root, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	t, folders := tree{}, map[string][]string{}
	for name := range strings.FieldsFuncSeq(listed, func(r rune) bool { return r == 0 }) {
		content, mode, err := readFile(filepath.Join(root, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue // git lists it until its removal is staged
		}
		if err == nil && copyTo != "" {
			err = writeFile(filepath.Join(copyTo, name), content, mode)
		}
		if err != nil {
			return nil, err
		}
		t[name] = fmt.Sprintf("%o %x", mode, sha256.Sum256(content))
		for ; name != "."; name = path.Dir(name) {
			folders[path.Dir(name)] = append(folders[path.Dir(name)], name)
		}
	}
	for folder, names := range folders {
		slices.Sort(names)
		t[folder] = digest(slices.Compact(names))
	}
	return t, nil
}

func readFile(name string) ([]byte, fs.FileMode, error) {
	info, err := os.Stat(name)
	if err != nil {
		return nil, 0, err
	}
	content, err := os.ReadFile(name)
	return content, info.Mode().Perm(), err
}

func writeFile(name string, content []byte, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return os.WriteFile(name, content, mode)
}

// part returns the digests of some paths. That of a missing path is empty.
func (t tree) part(paths []string) tree {
	part := tree{}
	for _, name := range paths {
		part[name] = t[name]
	}
	return part
}

func (t tree) contains(part tree) bool {
	for name, sum := range part {
		if t[name] != sum {
			return false
		}
	}
	return true
}

// names returns the paths that a check may look for by name: the kernel reports neither a stat nor an open that fails. Go
// files and scenarios come and go with most changes, and are found by opening their folder.
func (t tree) names() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t)), func(name string) bool {
		isScenario := strings.HasPrefix(name, "e2e/sim/") && path.Ext(name) == ".txt"
		return path.Ext(name) == ".go" || isScenario
	})
}

// snapshot is a copy of a clone. Checks see only this, so an edit during a run cannot be taken for checked.
type snapshot struct {
	tree
	folder string // temporary; it has the copy, and what else a run needs
}

func (s snapshot) root() string { return filepath.Join(s.folder, "tree") }

func (s snapshot) remove() { _ = os.RemoveAll(s.folder) } // a temporary folder: best effort

func takeSnapshot(root string) (s snapshot, err error) {
	objects, err := output(root, "git", "rev-parse", "--path-format=absolute", "--git-path", "objects")
	if err != nil {
		return s, err
	}
	if s.folder, err = os.MkdirTemp("", "tidemark-reuse-"); err != nil {
		return s, err
	}
	s.tree, err = readTree(root, s.root())
	// The copy's repository has all objects, but no branch. So a check can read a release by its hash, but not the commit.
	git := filepath.Join(s.root(), ".git")
	err = errors.Join(err, os.Chmod(s.folder, 0o755), // some tests change their user
		writeFile(filepath.Join(git, "HEAD"), []byte("ref: refs/heads/none\n"), 0o644),
		writeFile(filepath.Join(git, "objects/info/alternates"), []byte(objects+"\n"), 0o644),
		os.MkdirAll(filepath.Join(git, "refs"), 0o755))
	if err != nil {
		s.remove()
	}
	return s, err
}
