package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

const (
	// observeVerb is how go test calls this program for each test binary.
	observeVerb = "observe"
	// eventBytesMax is far more than a line of go test -json, which splits long output.
	eventBytesMax = 16 << 20
)

// event is the part of a line of go test -json that is stored.
type event struct {
	Action, Package string
	Test, Output    string `json:",omitempty"`
}

// goPackage is what go list says of a package.
type goPackage struct {
	ImportPath, Dir string
	Deps            []string

	GoFiles, CgoFiles, CFiles, HFiles, SFiles, SysoFiles, EmbedFiles []string
}

const listedFields = "ImportPath,Dir,Deps,GoFiles,CgoFiles,CFiles,HFiles,SFiles,SysoFiles,EmbedFiles"

// testedPackage is a package that has tests.
type testedPackage struct {
	path, folder string
	key          string
	events       []event // so far
}

// test prints the events of go test -json. Those of a package that has passed come from its record.
func (s session) test(flags, patterns []string) error {
	snap, err := takeSnapshot(s.root)
	if err != nil {
		return err
	}
	defer snap.remove()
	packages, err := listTested(snap, flags, patterns)
	if err != nil {
		return err
	}
	var left []*testedPackage
	for _, p := range packages {
		passed, ok, err := s.passes.find(p.key, snap.tree)
		if err != nil {
			return err
		}
		if !ok {
			left = append(left, p)
		}
		for _, e := range passed.Events {
			if err := json.NewEncoder(s.out).Encode(e); err != nil {
				return err
			}
		}
	}
	if len(left) == 0 {
		return nil
	}
	return s.runTests(snap, flags, left)
}

// listTested returns the packages that have tests, with keys that cover the sources of their test binaries.
func listTested(snap snapshot, flags, patterns []string) (tested []*testedPackage, err error) {
	ofTheBuild := slices.DeleteFunc(slices.Clone(flags), func(f string) bool { return f != "-race" && !strings.HasPrefix(f, "-tags=") })
	if slices.Contains(flags, "-tags") || len(patterns) == 0 {
		return nil, errors.New("write -tags=NAME, and name the packages")
	}
	listed, err := output(snap.root(), slices.Concat([]string{"go", "list", "-test", "-deps", "-json=" + listedFields}, ofTheBuild, patterns)...)
	if err != nil {
		return nil, err
	}
	var binaries []goPackage
	sources := map[string]string{} // a digest for each package of ours; go.mod and go.sum cover the others
	for decoder := json.NewDecoder(strings.NewReader(listed)); decoder.More(); {
		var p goPackage
		if err := decoder.Decode(&p); err != nil {
			return nil, fmt.Errorf("go list: %w", err)
		}
		if p.Dir, err = filepath.Rel(snap.root(), p.Dir); err != nil || !filepath.IsLocal(p.Dir) {
			continue
		}
		if strings.HasSuffix(p.ImportPath, ".test") {
			binaries = append(binaries, p)
			continue
		}
		files := slices.Concat(p.GoFiles, p.CgoFiles, p.CFiles, p.HFiles, p.SFiles, p.SysoFiles, p.EmbedFiles)
		for i, name := range files {
			files[i] = filepath.Join(p.Dir, name)
		}
		sources[p.ImportPath] = digest(snap.part(files))
	}
	common := digest(flags, snap.names(), snap.part([]string{"go.mod", "go.sum"}))
	for _, p := range binaries {
		tested = append(tested, &testedPackage{
			path: strings.TrimSuffix(p.ImportPath, ".test"), folder: p.Dir,
			key: keyOf("test", p.ImportPath, common, tree(sources).part(p.Deps)),
		})
	}
	return tested, nil
}

// runTests stores each package's pass as soon as it has ended, so an interrupted run is not lost.
func (s session) runTests(snap snapshot, flags []string, packages []*testedPackage) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	// Go's own cache sees neither what TestMain reads nor what other processes do. The linter includes go vet.
	words := append([]string{"go", "test", "-json", "-count=1", "-vet=off", fmt.Sprintf("-exec='%s' %s '%s'", self, observeVerb, snap.root())}, flags...)
	byPath := map[string]*testedPackage{}
	for _, p := range packages {
		words, byPath[p.path] = append(words, p.path), p
	}
	cmd := command(snap.root(), words...)
	cmd.Env, cmd.Stdout = append(cmd.Env, "GOGC="+os.Getenv("GOGC")), nil
	surviveSignals()
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(io.TeeReader(out, s.out))
	lines.Buffer(nil, eventBytesMax)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) == nil && byPath[e.Package] != nil {
			err = errors.Join(err, s.note(snap, byPath[e.Package], e))
		}
	}
	if err := errors.Join(err, lines.Err(), out.Close()); err != nil {
		_ = cmd.Wait() // the first error says more
		return err
	}
	return cmd.Wait()
}

// note adds an event to those of its package, and stores them if it is the package's pass.
func (s session) note(snap snapshot, p *testedPackage, e event) error {
	if e.Action == "output" && !strings.Contains(e.Output, "SKIPPED") { // the CI's report shows only these
		return nil
	}
	if e.Action != "pass" || e.Test != "" {
		p.events = append(p.events, e)
		return nil
	}
	opened, err := os.ReadFile(openedFile(snap.root(), p.folder))
	if err != nil {
		return err
	}
	cached := event{Action: "output", Package: p.path, Output: "ok  \t" + p.path + "\t(cached)\n"}
	return s.passes.store(p.key, pass{Opened: snap.part(strings.Split(string(opened), "\x00")), Events: append(p.events, cached, e)})
}

// openedFile is where observeTest lists what the tests of a folder have opened.
func openedFile(snapshotRoot, folder string) string {
	return filepath.Join(filepath.Dir(snapshotRoot), "opened-"+url.PathEscape(folder))
}

// observeTest runs a test binary, which go test has started in the package's folder of the snapshot, in a view instead.
func observeTest(snapshotRoot string, words []string) error {
	here, err := os.Getwd()
	if err != nil {
		return err
	}
	folder, err := filepath.Rel(snapshotRoot, here)
	if err != nil || !filepath.IsLocal(folder) {
		return fmt.Errorf("%s is not in %s", here, snapshotRoot)
	}
	quit := make(chan os.Signal, 1)
	signal.Notify(quit, syscall.SIGQUIT) // go test asks for the stacks of a test that hangs
	opened, err := observe(snapshotRoot, func(view string) error {
		cmd := command(filepath.Join(view, folder), words...)
		if err := cmd.Start(); err != nil {
			return err
		}
		go func() { _ = cmd.Process.Signal(<-quit) }() // it may have ended
		return cmd.Wait()
	})
	if err != nil {
		return err
	}
	return os.WriteFile(openedFile(snapshotRoot, folder), []byte(strings.Join(opened, "\x00")), 0o600)
}
