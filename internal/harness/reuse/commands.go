package main

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// run runs a command that needs neither the commit nor a file that git ignores.
func (s session) run(words []string) error {
	snap, err := takeSnapshot(s.root)
	if err != nil {
		return err
	}
	defer snap.remove()
	key := keyOf("run", words, snap.names())
	if reused, err := s.reuse(key, snap.tree, words); reused || err != nil {
		return err
	}
	opened, err := observe(snap.root(), func(view string) error {
		surviveSignals()
		return command(view, words...).Run()
	})
	if err != nil {
		return err
	}
	return s.passes.store(key, pass{Opened: snap.part(opened)})
}

// whole runs a command in the clone itself. The patterns match what else it reads, which it may also create.
func (s session) whole(patterns, words []string) error {
	before, err := s.describeClone()
	if err != nil {
		return err
	}
	others, err := describeFiles(patterns)
	if err != nil {
		return err
	}
	if reused, err := s.reuse(keyOf("whole", words, before, others), nil, words); reused || err != nil {
		return err
	}
	if err := command(s.root, words...).Run(); err != nil {
		return err
	}
	after, err := s.describeClone()
	if err != nil || after != before { // the pass may hold for neither
		return err
	}
	created, err := describeFiles(patterns)
	if err != nil || !created.contains(others) {
		return err
	}
	return s.passes.store(keyOf("whole", words, before, created), pass{})
}

// reuse reports whether a command has passed, and then says so.
func (s session) reuse(key string, now tree, words []string) (bool, error) {
	_, ok, err := s.passes.find(key, now)
	if ok {
		_, err = fmt.Fprintf(s.out, "reused: %.100s\n", strings.Join(words, " "))
	}
	return ok, err
}

// describeClone returns a digest of the files, and of what Go derives a version from.
func (s session) describeClone() (string, error) {
	files, err := readTree(s.root, "")
	if err != nil {
		return "", err
	}
	commit, err := output(s.root, "git", "describe", "--tags", "--always", "--long", "--abbrev=40")
	return digest(files, commit), err
}

func describeFiles(patterns []string) (tree, error) {
	files := tree{}
	for _, pattern := range patterns {
		names, err := filepath.Glob(pattern)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", pattern, err)
		}
		for _, name := range names {
			content, err := os.ReadFile(name)
			if err != nil {
				return nil, err
			}
			files[name] = fmt.Sprintf("%x", sha256.Sum256(content))
		}
	}
	return files, nil
}
