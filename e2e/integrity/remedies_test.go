//go:build medium || long

package integrity_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// awaitOnePrimary waits until a directory is primary at one site, which all others follow to its end.
func awaitOnePrimary(t *testing.T, dir string, primary *harness.Site, others ...*harness.Site) {
	t.Helper()
	if m := primary.Mirror(dir); m.Role != "master" {
		t.Errorf("%s is a %s at %s", dir, m.Role, primary.Name)
	}
	for _, s := range others {
		harness.AwaitLevel(t, primary, s, dir)
	}
	harness.Await(t, harness.WaitTimeout, "nothing is left of it at "+primary.Name, func() error {
		m, err := primary.MirrorNow(dir)
		if err != nil {
			return err
		}
		return harness.Unless(m.Split == nil, "%s is %s", dir, m.State)
	})
}

// printed returns the commands that the error of a directory names, once it has one that says what.
func printed(t *testing.T, s *harness.Site, dir, what string) []string {
	t.Helper()
	var commands []string
	harness.Await(t, harness.WaitTimeout, s.Name+" says of "+dir+" that it is "+what, func() error {
		m, err := s.MirrorNow(dir)
		if err != nil {
			return err
		}
		commands = harness.Named(m.Error)
		return harness.Unless(strings.Contains(m.Error, what) && len(commands) > 0, "it is %s: %s", m.State, m.Error)
	})
	t.Logf("%s at %s: %q", dir, s.Name, commands)
	return commands
}

// spoil overwrites most of the metadata of a copy, whose site must be down.
func spoil(s *harness.Site, copyOf string) {
	s.T.Helper()
	name := filepath.Join(s.Data(), "replicas", copyOf, "meta.db")
	info, err := os.Stat(name)
	if err != nil {
		s.T.Fatal(err)
	}
	noise := bytes.Repeat([]byte("noise"), int(info.Size())/5)
	if err := os.WriteFile(name, noise, 0o600); err != nil {
		s.T.Fatal(err)
	}
}

// TestFailuresAreRepairedAsPrinted runs the commands that errors of directories name.
func TestFailuresAreRepairedAsPrinted(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const before, after = 0x11, 0x22
	east, west := harness.Pair(t)
	create := func(dir string) {
		east.CreateImage(dir+"/disk", "1MiB")
		east.Mark(dir, before)
		west.Must("mirror", "add", dir)
		harness.AwaitLevel(t, east, west, dir)
	}
	verify := func(dir string, primary, other *harness.Site, want byte) {
		t.Helper()
		awaitOnePrimary(t, dir, primary, other)
		for _, s := range []*harness.Site{east, west} {
			if got := s.Marked(dir + "/disk"); got != want {
				t.Errorf("%s at %s holds %x, want %x", dir, s.Name, got, want)
			}
		}
	}
	// A replica that the primary does not wait for, also when it has started again since, or there is no
	// primary any more: then the refusal names what comes first.
	for i, again := range []bool{false, true, false} {
		dir := fmt.Sprintf("vms/disconnected %d", i)
		create(dir)
		east.Must("journal", "disconnect", dir, "--client", "west.west-1")
		if again {
			west.AwaitState(dir, "disconnected")
			west.Terminate()
			west.Start()
		}
		east.Mark(dir, after)
		line := printed(t, west, dir, "no longer waits")[0]
		if i == 2 {
			east.Must("mirror", "demote", dir)
			refusal, err := harness.InShell(line)
			if err == nil || len(harness.Named(refusal)) != 1 {
				t.Fatalf("%s: %v: %s", line, err, refusal)
			}
			harness.Obey(t, harness.Named(refusal)[0])
		}
		harness.Obey(t, line)
		verify(dir, east, west, after)
	}
	// Metadata that cannot be read, at a replica and at the primary.
	for _, s := range []*harness.Site{west, east} {
		dir := "vms/damaged at " + s.Name
		create(dir)
		id := s.IDOf(dir)
		s.Terminate()
		spoil(s, id)
		s.Start()
		harness.Obey(t, printed(t, s, dir, "metadata")[0])
		if s == east {
			verify(dir, west, east, before)
		} else {
			verify(dir, east, west, before)
		}
	}
}

// TestLostFilesAreRepairedAsPrinted takes the metadata of copies away, of a directory that has a primary
// and of one that was demoted, and the end of a replica's journal, and damages a block of a replica.
func TestLostFilesAreRepairedAsPrinted(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const before, after = 0x11, 0x22
	const tail, block, alone = "vms/a tail", "vms/a block", "alone/demoted"
	east, west := harness.Pair(t)
	type loss struct {
		dir     string
		at      *harness.Site
		demoted bool
	}
	var losses []loss
	ids := map[string]string{}
	for _, dir := range []string{tail, block} {
		losses = append(losses, loss{dir: dir})
	}
	for _, s := range []*harness.Site{east, west} {
		for _, demoted := range []bool{false, true} {
			losses = append(losses, loss{fmt.Sprintf("vms/lost at %s %t", s.Name, demoted), s, demoted})
		}
	}
	for _, l := range losses {
		east.CreateImage(l.dir+"/disk", "1MiB")
		east.Mark(l.dir, before)
		west.Must("mirror", "add", l.dir)
	}
	for _, l := range losses {
		end := harness.AwaitLevel(t, east, west, l.dir)
		if ids[l.dir] = west.IDOf(l.dir); l.at == east {
			ids[l.dir] = east.IDOf(l.dir)
		}
		if l.demoted {
			east.Must("mirror", "demote", l.dir)
			harness.Await(t, harness.WaitTimeout, "west has the demotion", func() error {
				m, err := west.MirrorNow(l.dir)
				return errors.Join(err, harness.Unless(end.Before(m.Position), "it is at %v", m.Position))
			})
		}
	}
	east.CreateImage(alone+"/disk", "1MiB")
	east.Must("mirror", "demote", alone)

	west.Terminate()
	putBack := harness.StoreKept(t, west)
	west.Start()
	east.Mark(tail, after)
	harness.AwaitLevel(t, east, west, tail)
	west.Terminate()
	putBack()
	east.Terminate()
	for _, l := range losses {
		if l.at != nil {
			if err := os.Remove(filepath.Join(l.at.Data(), "replicas", ids[l.dir], "meta.db")); err != nil {
				t.Fatal(err)
			}
		}
	}
	damage(west, ids[block])
	east.Start()
	west.Start()

	harness.Obey(t, printed(t, east, alone, "is off")[0])
	if m := east.Mirror(alone); m.Role != "master" {
		t.Errorf("%s is a %s", alone, m.Role)
	}
	harness.Obey(t, printed(t, west, tail, "lost")[0])
	awaitOnePrimary(t, tail, east, west)
	if got := west.Marked(tail + "/disk"); got != after {
		t.Errorf("%s holds %x", tail, got)
	}
	for _, l := range losses {
		if l.at == nil {
			continue
		}
		harness.Obey(t, printed(t, l.at, l.dir, "missing")[0])
		primary, other := east, west
		if l.at == east {
			primary, other = west, east
		}
		if l.demoted {
			other.AwaitState(l.dir, "replaying")
			primary.Promote(l.dir)
		}
		awaitOnePrimary(t, l.dir, primary, other)
		for _, s := range []*harness.Site{east, west} {
			if got := s.Marked(l.dir + "/disk"); got != before {
				t.Errorf("%s at %s holds %x", l.dir, s.Name, got)
			}
		}
	}
	harness.AwaitLevel(t, east, west, block)
	found := west.Run("mirror", "verify", block)
	commands := harness.Named(found.Stderr)
	if found.Code == 0 || len(commands) != 2 {
		t.Fatal(found)
	}
	for _, line := range commands {
		harness.Obey(t, line)
		awaitOnePrimary(t, block, east, west)
		west.Must("mirror", "verify", block)
	}
	harness.Obey(t, harness.Named(west.Run("dir", "remove", block).Stderr)[0])
	if got := east.Marked(block + "/disk"); got != before {
		t.Errorf("%s, which west does not follow any more, holds %x", block, got)
	}
}

// damage changes a byte of each layer of a copy, whose site must be down.
func damage(s *harness.Site, copyOf string) {
	s.T.Helper()
	layers, err := filepath.Glob(filepath.Join(s.Data(), "replicas", copyOf, "layers", "*.img"))
	if err != nil || len(layers) == 0 {
		s.T.Fatal("no layers", err)
	}
	for _, name := range layers {
		data, err := os.ReadFile(name)
		if err != nil {
			s.T.Fatal(err)
		}
		data[0]++
		if err := os.WriteFile(name, data, 0o600); err != nil {
			s.T.Fatal(err)
		}
	}
}

// TestLostTailIsRepairedAsPrinted puts an older log under a site: whichever of the printed commands is
// run, there is one primary afterwards, and it can be written to.
func TestLostTailIsRepairedAsPrinted(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const before, after = 0x11, 0x22
	east, west := harness.Pair(t)
	dirs := []string{"vms/replica", "vms/rest"}
	for _, dir := range dirs {
		east.CreateImage(dir+"/disk", "1MiB")
		east.Mark(dir, before)
		west.Must("mirror", "add", dir)
		harness.AwaitLevel(t, east, west, dir)
	}
	east.Terminate()
	putBack := harness.StoreKept(t, east)
	east.Start()
	for _, dir := range dirs {
		east.Mark(dir, after)
		harness.AwaitLevel(t, east, west, dir)
	}
	east.Terminate()
	putBack()
	east.Start()
	for i, dir := range dirs {
		primary, other := west, east
		if i == 1 {
			primary, other = east, west
		}
		harness.Obey(t, printed(t, east, dir, "lost")[i])
		awaitOnePrimary(t, dir, primary, other)
		if got := primary.Marked(dir + "/disk"); got != after { // an orderly end had it in the image
			t.Errorf("%s holds %x", dir, got)
		}
		primary.Mark(dir, before)
		awaitOnePrimary(t, dir, primary, other)
	}
}
