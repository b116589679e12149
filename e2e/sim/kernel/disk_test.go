package kernel

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// bench makes changes in a folder, and tells a Disk of them as the kernel does.
type bench struct {
	*testing.T
	Disk
}

func (b *bench) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (b *bench) path(name string) string { return filepath.Join(b.Folder, name) }

func (b *bench) changeName(c nameChange, do func() error) {
	done := b.names.beforeChange(c)
	b.must(do())
	done()
}

func (b *bench) write(name, text string) {
	var stat syscall.Stat_t
	if syscall.Stat(b.path(name), &stat) != nil {
		b.changeName(nameChange{path: b.path(name)}, func() error { return os.WriteFile(b.path(name), nil, 0o600) })
		b.must(syscall.Stat(b.path(name), &stat))
	}
	b.pages.beforeChange(b.path(name), &stat, 0, math.MaxInt64, true)
	b.pages.beforeChange(b.path(name), &stat, 0, int64(len(text)), false)
	b.must(os.WriteFile(b.path(name), []byte(text), 0o600))
}

func (b *bench) rename(from, to string) {
	b.changeName(nameChange{path: b.path(to), source: b.path(from), renames: true}, func() error { return os.Rename(b.path(from), b.path(to)) })
}

func (b *bench) link(from, to string) {
	b.changeName(nameChange{path: b.path(to), source: b.path(from)}, func() error { return os.Link(b.path(from), b.path(to)) })
}

func (b *bench) remove(name string) {
	b.changeName(nameChange{path: b.path(name)}, func() error { return os.Remove(b.path(name)) })
}

func (b *bench) beginSync(name string) (end func()) {
	var stat syscall.Stat_t
	f, err := os.Open(b.path(name))
	b.must(errors.Join(err, syscall.Stat(b.path(name), &stat)))
	pages, names := b.pages.beginSync(stat.Ino), b.names.beginSync(int(f.Fd()))
	b.must(f.Close())
	return func() { pages(); names() }
}

func (b *bench) sync(name string) { b.beginSync(name)() }

func TestPowerCutTakesWhatIsNotSynced(t *testing.T) {
	long := strings.Repeat("long", pageBytes)
	for name, c := range map[string]struct {
		do   func(*bench)
		want map[string]string
	}{
		"a new file":    {func(b *bench) { b.write("b", "new") }, map[string]string{"a": "old"}},
		"a longer file": {func(b *bench) { b.write("a", long) }, map[string]string{"a": "old"}},
		"a shorter file": {func(b *bench) {
			b.write("a", long)
			b.sync("a")
			b.write("a", "")
		}, map[string]string{"a": long}},
		"a write during a sync": {func(b *bench) {
			b.write("a", "synced")
			end := b.beginSync("a")
			b.write("a", "too late")
			end()
		}, map[string]string{"a": "synced"}},
		"a rename without a sync of the folder": {func(b *bench) {
			b.write("b", "new")
			b.sync("b")
			b.rename("b", "a")
		}, map[string]string{"a": "old", "b": "new"}},
		"a rename without a sync of the file": {func(b *bench) {
			b.write("b", "new")
			b.rename("b", "a")
			b.sync(".")
		}, map[string]string{"a": ""}},
		"the removal of all names of a changed file": {func(b *bench) {
			b.link("a", "b")
			b.sync(".")
			b.write("a", "new")
			b.remove("a")
			b.remove("b")
		}, map[string]string{"a": "old", "b": "old"}},
		"changes that Linux has written back": {func(b *bench) {
			b.write("b", "new")
			for range writebackPeriods + 1 {
				b.pages.age()
				b.names.age()
			}
		}, map[string]string{"a": "old", "b": "new"}},
	} {
		t.Run(name, func(t *testing.T) {
			folder, err := filepath.EvalSymlinks(t.TempDir())
			b := &bench{t, Disk{Folder: folder, pages: dirtyPages{}}}
			b.must(err)
			b.write("a", "old")
			b.sync("a")
			c.do(b)
			_, err = b.undo(0, func() bool { return false })
			b.must(err)
			got := map[string]string{}
			b.must(eachFile(folder, func(path string, _ uint64) error {
				data, err := os.ReadFile(path)
				got[filepath.Base(path)] = string(data)
				return err
			}))
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Error(diff)
			}
		})
	}
}
