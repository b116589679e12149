package e2e_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// obey runs a command line that the program printed, as it is, in a shell.
func obey(t *testing.T, line string) {
	t.Helper()
	if out, err := inShell(line); err != nil {
		t.Fatalf("%s\n%v: %s", line, err, out)
	}
}

func inShell(line string) (string, error) {
	cmd := exec.Command("sh", "-c", line)
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(tidemark)+string(filepath.ListSeparator)+os.Getenv("PATH"), "TIDEMARK_NATS_URL=nats://127.0.0.1:1")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// mark fills the first block of a directory's image with a byte.
func (s *site) mark(dir string, pattern byte) {
	s.t.Helper()
	s.must("image", "fill", dir+"/disk", "--offset", "0", "--length", "4KiB", "--pattern", fmt.Sprintf("%02x", pattern))
}

// marked reads that byte.
func (s *site) marked(image string) (pattern byte) {
	s.t.Helper()
	s.contents(image, func(offset uint64, p []byte) {
		if offset == 0 {
			pattern = p[0]
		}
	})
	return pattern
}

// awaitOnePrimary waits until a directory is primary at one site, which all others follow to its end.
func awaitOnePrimary(t *testing.T, dir string, primary *site, others ...*site) {
	t.Helper()
	if m := primary.mirror(dir); m.Role != "master" {
		t.Errorf("%s is a %s at %s", dir, m.Role, primary.name)
	}
	for _, s := range others {
		awaitLevel(t, primary, s, dir)
	}
	await(t, waitTimeout, "nothing is left of it at "+primary.name, func() error {
		m, err := primary.mirrorNow(dir)
		if err != nil {
			return err
		}
		return unless(m.Split == nil, "%s is %s", dir, m.State)
	})
}

// choice returns the line that is printed for keeping a site's history.
func choice(t *testing.T, at *site, dir, keep string) string {
	t.Helper()
	m := at.awaitState(dir, "split_brain")
	i := slices.IndexFunc(m.Split.Resolve, func(line string) bool { return strings.HasSuffix(line, "# keeps the history of "+keep) })
	if i < 0 {
		t.Fatalf("%s at %s: nothing keeps %s: %q", dir, at.name, keep, m.Split.Resolve)
	}
	return m.Split.Resolve[i]
}

// TestSplitBrainIsResolvedAsPrinted runs the commands that `mirror status` prints for a split brain, for either
// primary, either side to keep, and either site at which it is read.
func TestSplitBrainIsResolvedAsPrinted(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const before, atEast, atWest = 0x11, 0xee, 0x77
	east, west := pair(t)
	type trouble struct {
		dir             string
		demoted         []*site
		read, keep, not *site
	}
	var all []trouble
	for i, demoted := range [][]*site{nil, {east}, {west}, {east, west}} {
		for _, read := range []*site{east, west} {
			for _, keep := range []*site{east, west} {
				not := east
				if keep == east {
					not = west
				}
				all = append(all, trouble{fmt.Sprintf("vms/it's %d %s %s", i, read.name, keep.name), demoted, read, keep, not})
			}
		}
	}
	for _, c := range all {
		east.createImage(c.dir+"/disk", "1MiB")
		east.mark(c.dir, before)
		west.must("mirror", "add", c.dir)
	}
	for _, c := range all {
		awaitLevel(t, east, west, c.dir)
	}
	east.kill()
	west.must("mirror", "promote", "--force", "vms")
	east.start()
	for _, c := range all {
		east.mark(c.dir, atEast)
		west.mark(c.dir, atWest)
		for _, s := range c.demoted {
			s.must("mirror", "demote", c.dir)
		}
	}
	for _, c := range all {
		line := choice(t, c.read, c.dir, c.keep.name)
		if out, err := inShell(strings.ReplaceAll(line, c.not.url(), c.keep.url())); err == nil {
			t.Errorf("%s: obeyed at the site that is to be kept: %s", c.dir, out)
		}
		obey(t, line)
		kept, refused := byte(atEast), byte(atWest)
		if c.keep == west {
			kept, refused = refused, kept
		}
		awaitOnePrimary(t, c.dir, c.keep, c.not)
		for _, s := range []*site{east, west} {
			if got := s.marked(c.dir + "/disk"); got != kept {
				t.Errorf("%s at %s holds %x, want %x", c.dir, s.name, got, kept)
			}
		}
		images := query[[]struct {
			Name string `json:"name"`
		}](c.not, "image", "list", c.dir)
		if len(images) != 2 {
			t.Errorf("%s: what %s gave up is not kept: %+v", c.dir, c.not.name, images)
			continue
		}
		if got := c.not.marked(images[1].Name); got != refused {
			t.Errorf("%s holds %x, want %x", images[1].Name, got, refused)
		}
	}
}

// named returns the commands that a text names in backquotes.
func named(text string) (commands []string) {
	for i, part := range strings.Split(text, "`") {
		if i%2 == 1 {
			commands = append(commands, part)
		}
	}
	return commands
}

// advised returns the command that ends what `status` advises for the first thing of a name.
func advised(t *testing.T, s *site, what string) (command string) {
	t.Helper()
	await(t, waitTimeout, "status advises about "+what, func() error {
		status, err := try[struct {
			Attention []struct{ What, Message, Do string }
		}](s, "status")
		if err != nil {
			return err
		}
		for _, a := range status.Attention {
			if at := strings.LastIndex(a.Do, "tidemark "); strings.HasPrefix(a.What, what) && at >= 0 {
				command, _, _ = strings.Cut(a.Do[at:], ", or ")
				return nil
			}
		}
		return fmt.Errorf("%+v", status.Attention)
	})
	return command
}

// printed returns the commands that the error of a directory names, once it has one that says what.
func printed(t *testing.T, s *site, dir, what string) []string {
	t.Helper()
	var commands []string
	await(t, waitTimeout, s.name+" says of "+dir+" that it is "+what, func() error {
		m, err := s.mirrorNow(dir)
		if err != nil {
			return err
		}
		commands = named(m.Error)
		return unless(strings.Contains(m.Error, what) && len(commands) > 0, "it is %s: %s", m.State, m.Error)
	})
	t.Logf("%s at %s: %q", dir, s.name, commands)
	return commands
}

// spoil overwrites most of the metadata of a copy, whose site must be down.
func (s *site) spoil(copyOf string) {
	s.t.Helper()
	name := filepath.Join(s.data(), "replicas", copyOf, "meta.db")
	info, err := os.Stat(name)
	if err != nil {
		s.t.Fatal(err)
	}
	noise := bytes.Repeat([]byte("noise"), int(info.Size())/5)
	if err := os.WriteFile(name, noise, 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// idOf returns the id of a directory at the site.
func (s *site) idOf(dir string) string {
	s.t.Helper()
	return query[struct {
		ID string `json:"id"`
	}](s, "mirror", "dirmap", dir).ID
}

// TestFailuresAreRepairedAsPrinted runs the commands that errors of directories name.
func TestFailuresAreRepairedAsPrinted(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const before, after = 0x11, 0x22
	east, west := pair(t)
	create := func(dir string) {
		east.createImage(dir+"/disk", "1MiB")
		east.mark(dir, before)
		west.must("mirror", "add", dir)
		awaitLevel(t, east, west, dir)
	}
	verify := func(dir string, primary, other *site, want byte) {
		t.Helper()
		awaitOnePrimary(t, dir, primary, other)
		for _, s := range []*site{east, west} {
			if got := s.marked(dir + "/disk"); got != want {
				t.Errorf("%s at %s holds %x, want %x", dir, s.name, got, want)
			}
		}
	}
	// A replica that the primary does not wait for, also when it has started again since, or there is no
	// primary any more: then the refusal names what comes first.
	for i, again := range []bool{false, true, false} {
		dir := fmt.Sprintf("vms/disconnected %d", i)
		create(dir)
		east.must("journal", "disconnect", dir, "--client", "west.west-1")
		if again {
			west.awaitState(dir, "disconnected")
			west.terminate()
			west.start()
		}
		east.mark(dir, after)
		line := printed(t, west, dir, "no longer waits")[0]
		if i == 2 {
			east.must("mirror", "demote", dir)
			refusal, err := inShell(line)
			if err == nil || len(named(refusal)) != 1 {
				t.Fatalf("%s: %v: %s", line, err, refusal)
			}
			obey(t, named(refusal)[0])
		}
		obey(t, line)
		verify(dir, east, west, after)
	}
	// Metadata that cannot be read, at a replica and at the primary.
	for _, s := range []*site{west, east} {
		dir := "vms/damaged at " + s.name
		create(dir)
		id := s.idOf(dir)
		s.terminate()
		s.spoil(id)
		s.start()
		obey(t, printed(t, s, dir, "metadata")[0])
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
	sitetest.Long(t)
	t.Parallel()
	const before, after = 0x11, 0x22
	const tail, block, alone = "vms/a tail", "vms/a block", "alone/demoted"
	east, west := pair(t)
	type loss struct {
		dir     string
		at      *site
		demoted bool
	}
	var losses []loss
	ids := map[string]string{}
	for _, dir := range []string{tail, block} {
		losses = append(losses, loss{dir: dir})
	}
	for _, s := range []*site{east, west} {
		for _, demoted := range []bool{false, true} {
			losses = append(losses, loss{fmt.Sprintf("vms/lost at %s %t", s.name, demoted), s, demoted})
		}
	}
	for _, l := range losses {
		east.createImage(l.dir+"/disk", "1MiB")
		east.mark(l.dir, before)
		west.must("mirror", "add", l.dir)
	}
	for _, l := range losses {
		end := awaitLevel(t, east, west, l.dir)
		if ids[l.dir] = west.idOf(l.dir); l.at == east {
			ids[l.dir] = east.idOf(l.dir)
		}
		if l.demoted {
			east.must("mirror", "demote", l.dir)
			await(t, waitTimeout, "west has the demotion", func() error {
				m, err := west.mirrorNow(l.dir)
				return errors.Join(err, unless(end.before(m.Position), "it is at %v", m.Position))
			})
		}
	}
	east.createImage(alone+"/disk", "1MiB")
	east.must("mirror", "demote", alone)

	west.terminate()
	putBack := storeKept(t, west)
	west.start()
	east.mark(tail, after)
	awaitLevel(t, east, west, tail)
	west.terminate()
	putBack()
	east.terminate()
	for _, l := range losses {
		if l.at != nil {
			if err := os.Remove(filepath.Join(l.at.data(), "replicas", ids[l.dir], "meta.db")); err != nil {
				t.Fatal(err)
			}
		}
	}
	west.damage(ids[block])
	east.start()
	west.start()

	obey(t, printed(t, east, alone, "is off")[0])
	if m := east.mirror(alone); m.Role != "master" {
		t.Errorf("%s is a %s", alone, m.Role)
	}
	obey(t, printed(t, west, tail, "lost")[0])
	awaitOnePrimary(t, tail, east, west)
	if got := west.marked(tail + "/disk"); got != after {
		t.Errorf("%s holds %x", tail, got)
	}
	for _, l := range losses {
		if l.at == nil {
			continue
		}
		obey(t, printed(t, l.at, l.dir, "missing")[0])
		primary, other := east, west
		if l.at == east {
			primary, other = west, east
		}
		if l.demoted {
			other.awaitState(l.dir, "replaying")
			primary.promote(l.dir)
		}
		awaitOnePrimary(t, l.dir, primary, other)
		for _, s := range []*site{east, west} {
			if got := s.marked(l.dir + "/disk"); got != before {
				t.Errorf("%s at %s holds %x", l.dir, s.name, got)
			}
		}
	}
	awaitLevel(t, east, west, block)
	found := west.run("mirror", "verify", block)
	commands := named(found.stderr)
	if found.code == 0 || len(commands) != 2 {
		t.Fatal(found)
	}
	for _, line := range commands {
		obey(t, line)
		awaitOnePrimary(t, block, east, west)
		west.must("mirror", "verify", block)
	}
	obey(t, named(west.run("dir", "remove", block).stderr)[0])
	if got := east.marked(block + "/disk"); got != before {
		t.Errorf("%s, which west does not follow any more, holds %x", block, got)
	}
}

// damage changes a byte of each layer of a copy, whose site must be down.
func (s *site) damage(copyOf string) {
	s.t.Helper()
	layers, err := filepath.Glob(filepath.Join(s.data(), "replicas", copyOf, "layers", "*.img"))
	if err != nil || len(layers) == 0 {
		s.t.Fatal("no layers", err)
	}
	for _, name := range layers {
		data, err := os.ReadFile(name)
		if err != nil {
			s.t.Fatal(err)
		}
		data[0]++
		if err := os.WriteFile(name, data, 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
}

// TestLostTailIsRepairedAsPrinted puts an older log under a site: whichever of the printed commands is
// run, there is one primary afterwards, and it can be written to.
func TestLostTailIsRepairedAsPrinted(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const before, after = 0x11, 0x22
	east, west := pair(t)
	dirs := []string{"vms/replica", "vms/rest"}
	for _, dir := range dirs {
		east.createImage(dir+"/disk", "1MiB")
		east.mark(dir, before)
		west.must("mirror", "add", dir)
		awaitLevel(t, east, west, dir)
	}
	east.terminate()
	putBack := storeKept(t, east)
	east.start()
	for _, dir := range dirs {
		east.mark(dir, after)
		awaitLevel(t, east, west, dir)
	}
	east.terminate()
	putBack()
	east.start()
	for i, dir := range dirs {
		primary, other := west, east
		if i == 1 {
			primary, other = east, west
		}
		obey(t, printed(t, east, dir, "lost")[i])
		awaitOnePrimary(t, dir, primary, other)
		if got := primary.marked(dir + "/disk"); got != after { // an orderly end had it in the image
			t.Errorf("%s holds %x", dir, got)
		}
		primary.mark(dir, before)
		awaitOnePrimary(t, dir, primary, other)
	}
}

// TestSplitBrainOfThreeSites resolves one with a third site that follows: beside both, or at the end
// of a chain. One line, where it knows all three, brings all of them together.
func TestSplitBrainOfThreeSites(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const before, atEast, atWest = 0x11, 0xee, 0x77
	for name, pairs := range map[string][][2]int{"beside": everyPair(3), "chain": {{0, 1}, {1, 2}}} {
		for _, keep := range []int{0, 1} {
			t.Run(fmt.Sprintf("%s, %d is kept", name, keep), func(t *testing.T) {
				t.Parallel()
				f := newFleet(t, []string{"east", "west", "north"}, pairs)
				east, west, north := f.sites[0], f.sites[1], f.sites[2]
				const dir = "vms/prod"
				east.createImage(dir+"/disk", "1MiB")
				east.mark(dir, before)
				for _, s := range []*site{west, north} {
					s.must("mirror", "add", dir)
					awaitLevel(t, east, s, dir)
				}
				east.kill()
				west.must("mirror", "promote", "--force", dir)
				west.mark(dir, atWest)
				awaitLevel(t, west, north, dir)
				east.start()
				east.mark(dir, atEast)
				kept, want := f.sites[keep], byte(atEast)
				if keep == 1 {
					want = atWest
				}
				var line string
				await(t, waitTimeout, "west knows all three", func() error {
					line = choice(t, west, dir, kept.name)
					return unless(strings.Count(line, "mirror resync") == 2, "%s", line)
				})
				t.Log(line)
				obey(t, line)
				for _, s := range f.sites {
					if s != kept {
						awaitOnePrimary(t, dir, kept, s)
					}
					if got := s.marked(dir + "/disk"); got != want {
						t.Errorf("%s holds %x, want %x", s.name, got, want)
					}
				}
			})
		}
	}
}
