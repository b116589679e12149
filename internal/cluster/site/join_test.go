package site_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
)

// What a start finds, and whether it goes on: only where nothing was there before may the
// streams of a site be made.
func TestDemandStreams(t *testing.T) {
	t.Parallel()
	all := []string{events.StreamPools, events.StreamDirectories, events.StreamInstances}
	home := site.Home{Site: "1", Name: "east"}
	for what, c := range map[string]struct {
		home    site.Home
		copies  int
		has     []string
		missing string // empty: it goes on
	}{
		"a new folder":                         {},
		"a first start that was cut short":     {has: all[:1]},
		"a site":                               {home: home, copies: 2, has: all},
		"a site of the first release":          {copies: 2, has: all},
		"all streams are missing":              {home: home, missing: "POOLS, DIRECTORIES"},
		"the same, and nothing but copies":     {copies: 2, missing: "POOLS, DIRECTORIES"},
		"one is missing":                       {home: home, has: all[:1], missing: "DIRECTORIES"},
		"one is missing, and no other word":    {has: []string{events.StreamPools, events.StreamInstances}, missing: "DIRECTORIES"},
		"those that are made anew are missing": {home: home, copies: 1, has: all[:2]},
	} {
		e := site.Evidence{Dir: "data", Home: c.home, Copies: c.copies}
		err := e.Demand("data/nats", func(s string) (bool, error) { return slices.Contains(c.has, s), nil })
		if (err == nil) != (c.missing == "") || err != nil && !(strings.Contains(err.Error(), c.missing) && strings.Contains(err.Error(), "data/nats")) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// A data folder keeps its site in mind: a NATS that has forgotten it, lacks its directories, or
// is another site's, is refused, and nothing is founded there.
func TestJoin(t *testing.T) {
	t.Parallel()
	s := server(t)
	b := process(t, s, s)
	dir := t.TempDir()
	join := func() (site.Site, error) {
		t.Helper()
		e, err := site.Examine(dir)
		if err != nil {
			t.Fatal(err)
		}
		return e.Join(t.Context(), b, "the server", "")
	}
	current, err := join()
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := site.Remember(dir, current, true); err != nil {
			t.Fatal(err)
		}
	}
	if again, err := join(); err != nil || again != current {
		t.Errorf("%+v, %v", again, err)
	}
	if err := os.Mkdir(filepath.Join(dir, "replicas", "0123456789abcdef"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := join(); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "DIRECTORIES") {
		t.Errorf("without its directories: %v", err)
	}

	other := server(t)
	b = process(t, other, other)
	if _, err := join(); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), current.Name) {
		t.Errorf("at a NATS without a site: %v", err)
	}
	if founded, err := site.Identify(t.Context(), b, "west"); err != nil || founded.Name != "west" {
		t.Errorf("a site was founded there: %+v, %v", founded, err)
	}
	if _, err := join(); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "west") {
		t.Errorf("at another site's NATS: %v", err)
	}
}

// A folder of copies that is empty because its volume is not mounted is no folder of copies.
func TestCopiesAreNotMounted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := site.Remember(dir, site.Site{UUID: "1", Name: "east"}, true); err != nil {
		t.Fatal(err)
	}
	copies := filepath.Join(dir, "replicas")
	if err := os.Rename(copies, filepath.Join(dir, "elsewhere")); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := site.Examine(dir); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), copies) {
			t.Errorf("%v", err)
		}
		if err := os.MkdirAll(copies, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Remove(filepath.Join(dir, "site.json")); err != nil { // as the error says
		t.Fatal(err)
	}
	if _, err := site.Examine(dir); err != nil {
		t.Error(err)
	}
}

// TestNewVolumeForCopies begins a site whose copies are to lie on a new file system of their own.
func TestNewVolumeForCopies(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "replicas", "lost+found"), 0o700); err != nil {
		t.Fatal(err)
	}
	e, err := site.Examine(dir)
	if err == nil {
		err = e.Demand("nats", func(string) (bool, error) { return false, nil })
	}
	if err != nil {
		t.Error(err)
	}
}

func TestCopiesHaveLostOnlyTheirMarker(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	marker := filepath.Join(dir, "replicas", ".node.id")
	if err := site.Remember(dir, site.Site{UUID: "1", Name: "east"}, true); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Remove(marker), os.Mkdir(filepath.Join(dir, "replicas", "0123456789abcdef"), 0o700)); err != nil {
		t.Fatal(err)
	}
	if _, err := site.Examine(dir); fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), "`touch "+marker+"`") {
		t.Errorf("without the marker: %v", err)
	}
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := site.Examine(dir); err != nil {
		t.Error(err)
	}
}
