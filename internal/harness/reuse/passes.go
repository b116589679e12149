package main

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// retention is for how long a pass is kept.
const retention = 14 * 24 * time.Hour

// ofTheTerminal matches the variables that differ between two shells. Checks do not get them. Nor do they get GOGC, which
// is meant for the compiler.
var ofTheTerminal = regexp.MustCompile(`^(_|PWD|OLDPWD|SHLVL|STY|WINDOW\w*|TMUX\w*|SSH_\w+|XDG_SESSION_\w+|GOGC)=`)

func environment() []string { return slices.DeleteFunc(os.Environ(), ofTheTerminal.MatchString) }

// keyOf returns the key of a check. It covers the environment, in which the caller describes the machine.
func keyOf(parts ...any) string {
	variables := slices.DeleteFunc(environment(), func(v string) bool { return strings.HasPrefix(v, "TIDEMARK_TEST_LOGS=") }) // only written to
	slices.Sort(variables)
	return digest(variables, parts)
}

// pass is the record of a check that has passed.
type pass struct {
	Opened tree
	Events []event // of go test
}

// passes is a folder that has the last pass for each key.
type passes struct {
	folder string
	again  bool // reuse none
}

func openPasses(root string, again bool) (passes, error) {
	folder, err := output(root, "git", "rev-parse", "--path-format=absolute", "--git-path", "ci-passed")
	if err == nil {
		err = os.MkdirAll(folder, 0o700)
	}
	if err != nil {
		return passes{}, err
	}
	entries, err := os.ReadDir(folder)
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > retention {
			_ = os.RemoveAll(filepath.Join(folder, entry.Name())) // the next run tries again
		}
	}
	return passes{folder, again}, err
}

// find returns the pass that still holds for a tree. Otherwise the check is about to run, and its earlier pass is removed,
// because a failure outweighs that.
func (p passes) find(key string, now tree) (found pass, ok bool, err error) {
	file := filepath.Join(p.folder, key)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return pass{}, false, nil
	}
	if err != nil {
		return pass{}, false, err
	}
	isWhole := json.Unmarshal(text, &found) == nil // a kill may have cut it short
	if isWhole && !p.again && now.contains(found.Opened) {
		return found, true, nil
	}
	return pass{}, false, os.Remove(file)
}

func (p passes) store(key string, passed pass) error {
	text, err := json.Marshal(passed)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(p.folder, key), text, 0o600)
}
